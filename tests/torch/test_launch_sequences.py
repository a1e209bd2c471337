"""Seeded sequences of launches under one id. Exit code 0 means that the agent's command has run to its end, and no world mixes runs."""

import random
import time
from collections import defaultdict
from typing import NamedTuple

import pytest

from raftkv.client import BlockingClient
from tests.campaigns import campaign

pytestmark = pytest.mark.usefixtures("preloaded_launchers")

SCRIPT = """#!/bin/sh
echo "$LAUNCHER $RAFTKV_WORLD_TOKEN" >> started
until [ -s code ]; do sleep 0.05; done
[ $(cat code) = 0 ] && echo "$LAUNCHER {text}" >> finished
"""
LAUNCHES = 8
CHOICES = {
    "command": ["./train 1", "./train 2", "./evaluate 1"],
    "scheduler": ["", "SLURM_JOB_ID=1", "SLURM_JOB_ID=2", "FLUX_JOB_ID=1", "scheduler_job=x", "scheduler_job=y"],
}


class Launch(NamedTuple):
    command: str
    scheduler: str
    text: int

    @property
    def is_named(self):
        return self.scheduler.startswith("scheduler_job")

    @property
    def run(self):
        return self.scheduler if self.is_named else self


class Sequence:
    def __init__(self, on, client, rng):
        self.on, self.client, self.rng = on, client, rng
        self.nodes = rng.choice(["1", "1:2", "1:2"])
        self.next = Launch(*map(rng.choice, CHOICES.values()), text=0)
        self.launches, self.attempt = {}, 0
        self.edit()

    def lines(self, name):
        file = self.on.folder / name
        return [line.split() for line in file.read_text().splitlines()] if file.exists() else []

    def edit(self):
        self.next = self.next._replace(text=self.next.text + 1)
        for name in ("train", "evaluate"):
            (new := self.on.folder / "new").write_text(SCRIPT.format(text=self.next.text))
            new.chmod(0o755)
            new.replace(self.on.folder / name)

    def launch(self):
        for name, choices in CHOICES.items():
            if self.rng.random() < 0.25:
                self.next = self.next._replace(**{name: self.rng.choice(choices)})
        launch, ours, variables = self.next, ["last_call_timeout=0.3"], {"SLURM_RESTART_COUNT": str(self.attempt)}
        if launch.is_named:
            ours += [launch.scheduler, f"scheduler_attempt={self.attempt}"]
        elif launch.scheduler:
            variables.update([launch.scheduler.split("=")])
        if self.rng.random() < 0.15:
            ours.append("rerun=true")
        options = {"program": f"--no-python {launch.command}", "ours": ",".join(ours)}
        launcher = self.on.start(self.rng.choice("abcd"), f"--nnodes={self.nodes}", **options, **variables)
        self.launches[launcher.log.stem] = launch

    def is_settled(self):
        """Whether each agent has read the script, and no worker is about to start."""
        members = self.client.range(f"/raftkv/rendezvous/{self.on.id}/members/", prefix=True).kvs
        alive = [each for each in self.on.launchers if each.process.poll() is None]
        joined = [each for each in alive if any(f"-{each.pid}-".encode() in member.key for member in members)]
        if not all(each in joined or each.said("waiting for another run") for each in alive):
            return False
        status = self.on.job.status()
        started = sum(token == str(status.token) for _, token in self.lines("started"))
        return not alive or (status.token and not status.waiting and started == status.world_size)

    def end(self, code):
        (self.on.folder / "code").write_text(str(code))
        self.on.outcome()
        (self.on.folder / "code").unlink()

    def play(self):
        for _ in range(LAUNCHES):
            self.launch()
            if (pause := self.rng.choice(["none", "until it runs", "until it ends"])) == "none":
                continue
            while not self.is_settled():
                time.sleep(0.05)
            if pause == "until it ends":
                self.end(self.rng.choice([0, 0, 0, 3]))
                self.attempt += self.rng.random() < 0.3
            if self.rng.random() < 0.2:
                self.edit()
        self.end(0)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", campaign(range(3), range(60)))
def test_exit_code_0_means_that_the_command_has_run_and_no_world_mixes_runs(on, seed):
    with BlockingClient(on.endpoint) as client:
        sequence = Sequence(on, client, random.Random(seed))
        sequence.play()
    launches, worlds = sequence.launches, defaultdict(set)
    for name, token in sequence.lines("started"):
        worlds[token].add(launches[name].run)
    assert worlds
    assert [runs for runs in worlds.values() if len(runs) > 1] == []
    finished = {name: launches[name]._replace(text=int(text)) for name, text in sequence.lines("finished")}
    for launcher, (name, launch) in zip(on.launchers, launches.items(), strict=True):
        has_run = name in finished or (launch.is_named and launch in finished.values())
        assert has_run or launcher.wait() != 0, (name, launches)
