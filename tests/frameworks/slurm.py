"""A real Slurm with five nodes on loopback addresses, with all its files in one folder."""

import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from importlib.metadata import files
from pathlib import Path

import pytest

from raftkv.embed.process import Process
from raftkv.testing.ports import Ports
from tests.torch.agents import CLOCK

SCRIPT = Path(__file__).parents[2] / "deploy" / "slurm" / "training.sbatch"
WAITS = """
trap 'exit 0' TERM USR1
echo "$SLURMD_NODENAME has agent $PPID and worker $$$$ in a world of $WORLD_SIZE." # torchrun halves repeated dollar signs
until [ -s code ]; do sleep 0.2; done
exit $(cat code)
"""
WITH_SLURM = [
    pytest.mark.exhaustive,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.getuid() != 0, reason="this machine lacks root's privileges"),
    pytest.mark.skipif(not shutil.which("slurmctld"), reason="needs Slurm, which make tools installs"),
]
NODES = ["n1", "n2", "n3", "n4", "n5"]
PATIENCE_S = 300
CONFIGURATION = """
ClusterName=test
SlurmctldHost={host}(127.0.0.1)
SlurmctldPort={port}
CommunicationParameters=NoInAddrAny,NoCtldInAddrAny
AuthInfo=socket={folder}/munge,cred_expire=10
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool-%n
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/%n.pid
SlurmdParameters=config_overrides
SchedulerParameters=sched_interval=1
ProctrackType=proctrack/linuxproc
MailProg=/bin/true
KillWait=60
PartitionName=all Nodes=ALL Default=YES
"""


def raftkv_script():
    """torch's environment sees the packages of another one, but not its commands."""
    return next(Path(file.locate()).resolve() for file in files("raftkv") if file.parts[-2:] == ("bin", "raftkv"))


class Slurm:
    def __init__(self, folder, ports):
        self.folder = folder
        self.environment = {
            "SLURM_CONF": str(folder / "slurm.conf"),
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), str(raftkv_script().parent), os.environ["PATH"]]),
            "OMP_NUM_THREADS": "1",
            "RAFTKV_CLIENT_PORT": str(ports.take()),
            "RAFTKV_PEER_PORT": str(ports.take()),
            "RAFTKV_SCRATCH": str(folder / "scratch"),
        }
        self.daemons = []

    def run(self, *command):
        done = subprocess.run(
            command, env=os.environ | self.environment, cwd=self.folder, stdout=subprocess.PIPE, text=True, check=True
        )
        return done.stdout.strip()

    def start(self, name, *command):
        daemon = Process(name, command, log=self.folder / f"{name}.log", environment=self.environment)
        daemon.start()
        self.daemons.append(daemon)
        return daemon

    def wait_until(self, reached):
        deadline = CLOCK.now() + PATIENCE_S
        while not reached():
            assert CLOCK.now() < deadline, "it takes too long"
            self.daemons[0].ended_within(0.5)
            for daemon in self.daemons:
                daemon.check_running()

    def state(self, job):
        return self.run("squeue", "--noheader", "--states=all", "--format=%T", f"--jobs={job}")

    def cancel_all(self):
        self.run("scancel", "--partition=all")
        self.wait_until(lambda: not self.run("squeue", "--noheader"))


@contextmanager
def running(folder, configuration=()):
    with ExitStack() as stack:
        ports = stack.enter_context(Ports())
        slurm = Slurm(folder, ports)
        lines = [
            CONFIGURATION.format(host=socket.gethostname().partition(".")[0], port=ports.take(), folder=folder),
            *configuration,
        ]
        lines += [f"NodeName={node} NodeHostname=127.0.0.1{node[1]} NodeAddr=127.0.0.1 Port={ports.take()}" for node in NODES]
        (folder / "slurm.conf").write_text("\n".join(lines) + "\n")
        slurm.run("mungekey", "--create", f"--keyfile={folder}/munge.key")
        options = [f"--{kind}-file={folder}/munge.{kind}" for kind in ("key", "pid", "seed")]
        stack.callback(slurm.start("munged", "munged", "--foreground", "--force", f"--socket={folder}/munge", *options).end)
        slurm.wait_until((folder / "munge").exists)
        stack.callback(slurm.start("slurmctld", "slurmctld", "-D").terminate)
        for node in NODES:
            stack.callback(slurm.start(node, "slurmd", "-D", "-N", node).end)
        slurm.wait_until(lambda: slurm.run("sinfo", "--noheader", "--format=%T") == "idle")
        stack.callback(slurm.cancel_all)
        yield slurm


class WaitingJob:
    """Its workers wait for a file with their exit code."""

    def __init__(self, slurm, nodes, restarts=0, program=WAITS):
        self.slurm, self.output = slurm, slurm.folder / "output"
        self.output.touch()
        options = ["--nproc-per-node=1", f"--max-restarts={restarts}", "--no-python", "sh", "-c", program]
        self.id = slurm.run("sbatch", "--parsable", f"--nodes={nodes}", f"--output={self.output}", SCRIPT, *options)

    def has_ended(self):
        return self.slurm.state(self.id) not in {"PENDING", "RUNNING", "COMPLETING"}

    def world(self, size, times=1):
        """Waits for a world. Returns the process ids of its agents by node."""

        def found():
            return re.findall(rf"(n\d) has agent (\d+) .* of {size}\.", self.output.read_text())

        self.slurm.wait_until(lambda: len(found()) >= size * times or self.has_ended())
        assert not self.has_ended(), self.output.read_text()
        return {node: int(pid) for node, pid in found()}

    def end(self, code):
        """Returns the number of requeues and the final state."""
        (self.slurm.folder / "code").write_text(str(code))
        self.slurm.wait_until(self.has_ended)
        return self.slurm.run("squeue", "--noheader", "--states=all", "--Format=RestartCnt,State", f"--jobs={self.id}").split()
