"""Numbers a worker's steps, writes its events, and makes it wait for the faults of the plan.

A step has the number that the program reports to raftkv. If it reports none, the updates of its first optimizer are counted, and a
new world continues the count of the step whose weights it has.
"""

import json
import os
import threading
import time
from dataclasses import asdict
from pathlib import Path
from typing import NoReturn

from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from raftkv._runtime.clock import unix_time
from raftkv.client.jobs.preemption import Preemption
from raftkv.client.jobs.worker import ROUND
from raftkv.torch._loop.positions import readers_in
from raftkv.torch._loop.state import holders_of, parts_of
from raftkv_chaos.rehearse.trace import RELEASE, Event, Fault, Feature, Kind, Plan, Sketch, Update
from raftkv_chaos.rehearse.worker.patches import Arguments, Patches
from raftkv_chaos.rehearse.worker.probe import Probe, digest

POLL_S = 0.02
ADAPTERS = ("raftkv.torch.checkpoint:steps", "raftkv.torch.transformers:attach", "raftkv.torch.lightning:attach")


class Recorder:
    """Of one process, which may stay for several worlds."""

    def __init__(self, folder: Path, plan: Plan) -> None:
        self._folder, self._plan = folder, plan
        self._probe = Probe(self._on_update, self._on_batch, per_sample=plan.per_sample)
        self._features: set[Feature] = set()
        self._notices: Preemption | None = None
        self._reports_steps = False
        self._pending: list[Update] = []
        """Of the step that the program has not reported yet."""
        self._step = self._steps = self._number = 0
        self._first_optimizer: object = None

    def install(self, patches: Patches) -> None:
        """Before the program starts."""
        self._probe.install()
        patches.before("raftkv.client.jobs.steps:Steps.__init__", self._on_training)
        patches.before("raftkv.client.jobs.steps:Steps.done", lambda call: self._on_report(call["step"]))
        patches.before("raftkv.client.jobs.preemption:Preemption.__init__", self._on_notices)
        patches.before("raftkv.client.jobs.worker:Worker.handover", lambda _: self._use(Feature.SURVIVORS))
        patches.before("raftkv.client.jobs.worker:Worker.announce", self._on_checkpoint)
        for adapter in ADAPTERS:
            patches.before(adapter, self._on_adapter)
        patches.before("raftkv.torch.checkpoint:load", self._on_load)
        patches.before("raftkv.torch.checkpoint:Loop.evaluating", self._on_evaluation)
        patches.before("raftkv.torch._loop.training:TrainingRun.section", self._on_section)
        patches.before("raftkv.torch._loop.sampler:ElasticSampler.__init__", lambda _: self._use(Feature.ELASTIC_SAMPLER))

    def write(self, kind: Kind, value: object = None) -> None:
        """Any thread may call it."""
        world = [int(os.environ[name]) for name in (ROUND, "RANK", "WORLD_SIZE")]
        event = Event._make([kind, value, *world, os.getpid(), unix_time()])
        with (self._folder / f"events-{os.getpid()}.jsonl").open("ab", buffering=0) as file:
            file.write(json.dumps(event).encode() + b"\n")

    def refuse(self, paths: list[str], *, through_mirror: bool, may_be_input: bool = False) -> NoReturn:
        """Raises no exception, because the program could catch it."""
        self.write(Kind.REAL_PATH, {"paths": paths, "through_mirror": through_mirror, "may_be_input": may_be_input})
        _wait_for_kill()

    # --- calls of raftkv

    def _use(self, feature: Feature) -> None:
        if feature not in self._features:
            self._features.add(feature)
            self.write(Kind.USES, feature)

    def _on_adapter(self, call: Arguments) -> None:
        self._use(Feature.ADAPTER)
        self._on_load(call)
        if call.get("global_batch"):
            self.write(Kind.GLOBAL_BATCH, call["global_batch"])

    def _on_load(self, call: Arguments) -> None:
        call["resume_from"] = None  # it names a real job
        holders = holders_of(call.get("state"))
        features = {
            Feature.FRAMEWORK: "trainer" in call,
            Feature.GENERATORS: call.get("generators", call.get("loader") is not None),
            Feature.SCHEDULER_IN_STATE: parts_of(holders, LRScheduler),
            Feature.POSITION_IN_STATE: any(map(readers_in, (call.get("state") or {}).values())),
            Feature.OPTIMIZER_IN_STATE: any(isinstance(each, Optimizer) for each in holders),
        }
        for feature in filter(features.get, features):
            self._use(feature)

    def _on_evaluation(self, call: Arguments) -> None:
        if call.get("ends_step"):
            self._use(Feature.ENDS_STEP)

    def _on_section(self, call: Arguments) -> None:
        self._probe.is_between_steps = call["section"] is not None

    def _on_training(self, _call: Arguments) -> None:
        self._reports_steps, self._pending = True, []
        self._probe.begin_world()

    def _on_notices(self, call: Arguments) -> None:
        self._notices = call["self"]
        self._use(Feature.NOTICES)

    def _on_checkpoint(self, call: Arguments) -> None:
        self.write(Kind.CHECKPOINT, call["step"] if self._reports_steps else self._step)

    # --- steps

    def _on_report(self, step: int) -> None:
        updates, self._pending = self._pending, []
        for number, update in enumerate(updates):
            self.write(Kind.UPDATE, {"step": step, "number": number, "update": asdict(update)})
        if updates:
            self._count(step)
            self._end_if_last()
            self._wait_for(Fault.NOTICE, Fault.GROW, Fault.SHRINK)

    def _on_update(self, optimizer: object, update: Update) -> None:
        for feature in self._probe.features:
            self._use(feature)
        if self._reports_steps:
            self._pending.append(update)
            return
        if self._first_optimizer is None:
            known = self._step_file(update.before)
            self._first_optimizer, self._step = optimizer, int(known.read_text()) if known.exists() else 0
        self._number += 1
        if optimizer is self._first_optimizer or self._plan.outside_job:
            self._end_if_last()
            self._count(self._step + 1)
            if update.weights != update.before:
                self._step_file(update.weights).write_text(str(self._step))
        self.write(Kind.UPDATE, {"step": self._step, "number": self._number, "update": asdict(update)})

    def _step_file(self, weights: dict[str, Sketch]) -> Path:
        return self._folder / f"weights-{digest(repr(list(weights.values())).encode())}"

    def _count(self, step: int) -> None:
        self._step, self._steps, self._number = step, self._steps + 1, 0
        self.write(Kind.STEP, step)

    def _end_if_last(self) -> None:
        if self._steps >= self._plan.steps if self._plan.steps else self._step >= self._plan.last_step:
            self.write(Kind.END)
            _wait_for_kill()

    # --- faults

    def _on_batch(self) -> None:
        self._wait_for(*([Fault.KILL] if self._reports_steps else Fault))

    def _wait_for(self, *faults: Fault) -> None:
        for fault in filter(self._is_due, faults):
            self.write(Kind.WAITING, fault)
            while not self._has_arrived(fault):
                time.sleep(POLL_S)

    def _is_due(self, fault: Fault) -> bool:
        """The command creates a file with the name of the fault when it causes it."""
        if fault not in self._plan.faults or self._step < self._plan.faults[fault]:
            return False
        if fault == Fault.GROW:  # also in a world that has formed before a slow node has joined again
            return int(os.environ["WORLD_SIZE"]) == self._plan.workers
        return not (self._folder / fault).exists()

    def _has_arrived(self, fault: Fault) -> bool:
        """The others run into the collectives of the killed worker. A worker that does not answer notices ends with its node."""
        if fault == Fault.KILL:
            return os.environ["RANK"] != "0" and (self._folder / fault).exists()
        return (self._notices is not None and self._notices.pending) or (self._folder / RELEASE).exists()


def _wait_for_kill() -> NoReturn:
    while True:
        threading.Event().wait()
