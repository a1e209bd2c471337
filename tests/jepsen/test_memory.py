"""A search that needs too much memory ends as `unknown`."""

import subprocess
import sys

import pytest

from raftkv._runtime.memory import available_bytes
from raftkv_jepsen.testing import check_history, load_history
from tests.jepsen.stack import Stack

MODEL = """
from raftkv_jepsen.models import Model

class Stack(Model):
    def initial(self):
        return ()

    def action(self, operation):
        return operation.f, operation.argument

    def step(self, state, action):
        return [(*state, action[1], bytes(%d))] if action[0] == "push" else []
"""


def write_pushes(path, count):
    """Each order of the pushes gives another state, and none explains the pop."""
    line = '{"type": "%s", "process": %d, "f": "%s", "value": %d}\n'
    pushes = [line % (kind, number, "push", number) for kind in ("invoke", "ok") for number in range(count)]
    path.write_text("".join([*pushes, line % ("invoke", 0, "pop", 0), line % ("ok", 0, "pop", 99)]))


@pytest.mark.parametrize(
    ("limit", "option", "state_bytes"),
    [("unlimited", "--max-memory=20MB", 0), ("300000", "--jobs=1", 1000), ("300000", "--max-memory=1TB", 100_000)],
    ids=["the option", "the default follows ulimit", "an allocation fails"],
)
def test_the_command_names_the_memory_and_does_not_blame_the_model(tmp_path, limit, option, state_bytes):
    write_pushes(tmp_path / "h", 14)
    (tmp_path / "stack.py").write_text(MODEL % state_bytes)
    command = [sys.executable, "-m", "raftkv_jepsen.command", "check", "h", "-m", "stack:Stack", "--max-steps=3000000", option]
    done = subprocess.run(
        ["sh", "-c", f'ulimit -v {limit} && exec "$@"', "sh", *command],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (2, "")
    assert done.stdout.startswith("unknown\n  memory limit: the search needs more memory: raise --max-memory")


def test_a_search_within_the_limit_gets_its_verdict(tmp_path):
    write_pushes(tmp_path / "h", 7)
    assert check_history(load_history(tmp_path / "h"), Stack(), max_memory=200 << 20).validity == "violation"


@pytest.mark.parametrize(
    ("cgroup", "folder", "names", "stat"),
    [
        ("0::/pod/job", "pod", "memory.max memory.current", "inactive_file 200\nactive_file 100"),
        (
            "4:memory:/docker/1",
            "memory",
            "memory.limit_in_bytes memory.usage_in_bytes",
            "inactive_file 1\nactive_file 1\ntotal_inactive_file 200\ntotal_active_file 100",
        ),
    ],
)
def test_a_container_has_its_limit_less_what_it_cannot_evict(tmp_path, cgroup, folder, names, stat):
    files = dict(zip([*names.split(), "memory.stat"], ["1000", "900", stat], strict=True))
    for path, text in {"proc/self/cgroup": cgroup, **{f"sys/fs/cgroup/{folder}/{n}": t for n, t in files.items()}}.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(f"{text}\n")
    assert available_bytes(tmp_path) == 400
