"""Launches of two nodes that do not mention raftkv."""

import json
import os
import shlex
import signal
from contextlib import ExitStack, suppress
from pathlib import Path

from raftkv.testing.ports import Ports
from tests.embed.leftovers import processes_with, until
from tests.torch.agents import TORCHRUN, Agent, agents, wait_until
from tests.torch.launches import SCRIPT

GLOO = Path(__file__).parent / "programs" / "adopted.py"
STATIC = "--nnodes 2 --node_rank {rank} --master_addr 127.0.0.1 --master_port {port}"
C10D = "--nnodes 2 --rdzv_backend c10d --rdzv_endpoint 127.0.0.1:{port} --rdzv_conf is_host={is_host} --local_addr {address}"


def address_of(rank):
    """In c10d's order, which depends on the version of torch."""
    from torch.distributed.elastic.rendezvous import dynamic_rendezvous  # noqa: PLC0415  # all suites import this module

    ends = (9, 10, 99) if hasattr(dynamic_rendezvous, "_natural_sort_key") else (10, 9, 99)
    return f"127.0.0.{ends[rank]}"


class Node(Agent):
    def ran(self):
        notes = self.log.with_suffix(".ran")
        return notes.read_text().split() if notes.exists() else []

    def until_ran(self, notes=1):
        wait_until(lambda: len(self.ran()) >= notes, self)

    def until_said(self, pattern):
        wait_until(lambda: self.said(pattern), self)
        return self.said(pattern)[0]

    def results(self):
        return sorted(map(json.loads, self.said(r"result (\{.*\})")), key=lambda each: each["RANK"])

    def job(self):
        return self.until_said(r"adopted this .* job show (\S+)")


class Nodes(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.ports = self.enter_context(Ports())
        self.port = self.ports.take_row(2)
        self._started = 0
        self.callback(self._kill_orphans)
        (folder / "train").write_text(SCRIPT)
        (folder / "train").chmod(0o755)

    def start(self, form, rank, adopt="1", work="", *, program="--no-python ./train", launcher=TORCHRUN[1:], **variables):
        """`work`: as for tests.torch.launches.SCRIPT."""
        self._started += 1
        name = f"{self._started}-node{rank}"
        arguments = shlex.split(
            f"{form} {program}".format(rank=rank, port=self.port, is_host=rank == 0, address=address_of(rank))
        )
        environment = {"RAFTKV_ADOPT": adopt, "LAUNCHER": name, "WORK": work, "TMPDIR": str(self.folder), **variables}
        node = Node(name, arguments, folder=self.folder, environment=environment, launcher=launcher)
        self.enter_context(agents(node))
        return node

    def both(self, form, *arguments, **options):
        return [self.start(form, rank, *arguments, **options) for rank in range(2)]

    def running(self, form, adopt="1", work="await end", **options):
        both = self.both(form, adopt, work, **options)
        for each in both:
            each.until_ran()
        return both

    def touch(self, name):
        (self.folder / name).touch()

    def members(self):
        return processes_with(self.folder)

    def _kill_orphans(self):
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if f"TMPDIR={self.folder}".encode() in (process / "environ").read_bytes().split(b"\0"):
                    os.kill(int(process.name), signal.SIGKILL)

    def check_clean(self):
        until(lambda: not self.members() and not list(self.folder.glob("raftkv-embed-*/*")), timeout_s=20)


def outcome(nodes):
    """For each: the notes of its workers, and its exit code."""
    codes = [each.wait() for each in nodes]
    return "; ".join(" ".join([*each.ran(), f"exit {code}"]) for each, code in zip(nodes, codes, strict=True))
