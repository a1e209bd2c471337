"""`ignore_notices` with each start method of a DataLoader."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, signal, sys
from torch.utils.data import DataLoader
from raftkv.torch import ignore_notices

if __name__ == "__main__":
    options = {"multiprocessing_context": sys.argv[1] or None, "persistent_workers": True}
    batches = iter(DataLoader(range(20), num_workers=1, worker_init_fn=ignore_notices, **options))
    next(batches)
    os.system(f"kill -TERM {batches._workers[0].pid}")
    print(1 + len(list(batches)))
"""


def run(folder, start_method):
    (program := folder / "load.py").write_text(PROGRAM)
    return subprocess.run([sys.executable, program, start_method], capture_output=True, text=True, timeout=100, check=False)


def test_forked_processes_ignore_sigterm_and_exit_with_their_parent(tmp_path):
    done = run(tmp_path, "fork")
    assert (done.returncode, done.stdout) == (0, "20\n"), done.stderr


@pytest.mark.parametrize("start_method", [pytest.param("", id="default"), pytest.param("spawn", marks=pytest.mark.exhaustive)])
def test_other_start_methods_are_refused_at_the_first_batch(tmp_path, start_method):
    done = run(tmp_path, start_method)
    assert done.returncode == 1
    assert 'multiprocessing_context="fork"' in done.stderr
