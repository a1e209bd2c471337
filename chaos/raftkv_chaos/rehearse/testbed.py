"""What the runs of rehearsals share: a temporary cluster, a folder, and a process that has done the slow imports."""

import ast
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from raftkv.client import BlockingClient
from raftkv.client.jobs.worker import UNVERIFIED
from raftkv.preloaded import ADDRESS
from raftkv.testing import Cluster

FOLDER = "RAFTKV_REHEARSAL"
"""The variable with the testbed's folder. It also marks the processes that descend from the testbed."""
FORKED_PYTHON = (sys.executable, "-P", "-m", "raftkv.preloaded")
LIBRARIES = frozenset(
    {"accelerate", "datasets", "lightning", "peft", "raftkv", "torch", "torchdata", "torchvision", "transformers", "trl"}
)
"""Only these are imported in advance. A module of the user may do anything when it is imported."""
OF_REAL_JOBS = ("RAFTKV_", "ETCDCTL_", "PET_", "SLURM_", "TORCHELASTIC_")
"""Prefixes of the variables that lead to the user's cluster, job or scheduler."""


@dataclass(frozen=True, slots=True)
class Testbed:
    """See `running_testbed`."""

    folder: Path
    client: BlockingClient
    environment: dict[str, str]
    gpus: list[str]
    """As CUDA_VISIBLE_DEVICES names them."""


@contextmanager
def running_testbed(preload: Sequence[str]) -> Iterator[Testbed]:
    """`preload`: modules, or `module.name`. All processes end with the block, or with this process if it is killed."""
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster())
        folder = Path(tempfile.mkdtemp(prefix="rehearse-")).resolve()
        stack.callback(clean_up, folder)
        (folder / "tmp").mkdir()
        environment = {
            "OMP_NUM_THREADS": "1",
            **{name: value for name, value in os.environ.items() if name == UNVERIFIED or not name.startswith(OF_REAL_JOBS)},
            FOLDER: str(folder),
            ADDRESS: str(folder / "socket"),
            "RAFTKV_ENDPOINTS": ",".join(cluster.endpoints),
            "TMPDIR": str(folder / "tmp"),
            "WANDB_MODE": "disabled",
        }
        with socket.socket(socket.AF_UNIX) as listener, (folder / "forks.log").open("wb") as log:
            listener.bind(environment[ADDRESS])
            listener.listen(socket.SOMAXCONN)
            server = subprocess.Popen(  # noqa: S603  # a module of this package
                [sys.executable, "-u", "-P", "-m", f"{__package__}.worker.forks", str(listener.fileno()), *preload],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=environment,
                pass_fds=[listener.fileno()],
                start_new_session=True,
            )
        stack.enter_context(server)
        stack.callback(server.kill)
        yield Testbed(folder, cluster.client(timeout=60), environment, _gpus(folder, environment))


def _gpus(folder: Path, environment: dict[str, str]) -> list[str]:
    (script := folder / "gpus.py").write_text("import torch; print(torch.cuda.device_count())")
    output = subprocess.check_output([*FORKED_PYTHON, script], stdin=subprocess.DEVNULL, env=environment)  # noqa: S603
    count, visible = int(output.split()[-1]), environment.get("CUDA_VISIBLE_DEVICES")
    return visible.split(",")[:count] if visible else [str(number) for number in range(count)]


def clean_up(folder: Path) -> None:
    """Kills the processes that descend from the testbed, also those that have left their process group, and deletes its folder."""
    mark, found = os.fsencode(f"{FOLDER}={folder}"), True
    while found:
        found = False
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if int(process.name) != os.getpid() and mark in (process / "environ").read_bytes().split(b"\0"):
                    os.kill(int(process.name), signal.SIGKILL)
                    found = True
    shutil.rmtree(folder, ignore_errors=True)


def imports_of(script: Path) -> list[str]:
    """What a script imports from `LIBRARIES`, until it first uses its environment: later imports may depend on that."""
    try:
        source = script.read_bytes()
        nodes = list(ast.walk(ast.parse(source)))
    except OSError, SyntaxError, ValueError:  # the first run reports it
        return []
    names, last_line = [], source.partition(b"os.environ")[0].count(b"\n") + 1
    for node in nodes:
        if isinstance(node, ast.Import) and node.lineno <= last_line:
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.lineno <= last_line and not node.level:
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return [name for name in names if name.partition(".")[0] in LIBRARIES]
