"""A case: the data that is needed to repeat a run."""

import json
from dataclasses import dataclass, replace
from pathlib import Path

from raftkv_chaos.schedule import KINDS, Schedule
from raftkv_chaos.sim.knobs import DURATION_S, STORE, WORKLOADS, draw_setup
from raftkv_chaos.sim.run import SeedResult, run_seed


@dataclass(frozen=True, slots=True)
class Case:
    """A seed and the options that override what it determines."""

    seed: int
    kinds: tuple[str, ...] = KINDS
    nodes: int | None = None
    duration_s: float = DURATION_S
    schedule: Schedule | None = None
    clients: frozenset[int] | None = None
    workload: str = STORE

    def run(self, *, keep: bool = False, overlaps: bool = False) -> SeedResult:
        """Runs the simulation."""
        return run_seed(
            self.seed,
            kinds=self.kinds,
            nodes=self.nodes,
            duration_s=self.duration_s,
            schedule=self.schedule,
            clients=self.clients,
            workload=self.workload,
            keep=keep,
            overlaps=overlaps,
        )

    def as_drawn(self) -> Case:
        """Returns the case with the seed's schedule and clients written out, so that parts can be removed."""
        setup = draw_setup(self.seed, kinds=self.kinds, nodes=self.nodes, duration_s=self.duration_s, workload=self.workload)
        return replace(
            self,
            schedule=self.schedule or setup.schedule,
            clients=self.clients or frozenset(range(1, setup.clients + 1)),
        )

    def command(self, file: Path | None = None) -> str:
        """Returns the command that repeats the run. `file` has the case, for changes that options cannot express."""
        if file is not None and (self.schedule is not None or self.clients is not None):
            return f"raftkv-chaos sim --case {file}"
        options = [f"--seeds {self.seed}"]
        if self.kinds != KINDS:
            options.append(f"--nemesis {','.join(self.kinds) or 'none'}")
        if self.nodes is not None:
            options.append(f"--nodes {self.nodes}")
        if self.duration_s != DURATION_S:
            options.append(f"--time {self.duration_s:g}")
        if self.workload != STORE:
            options.append(f"--workload {self.workload}")
        return "raftkv-chaos sim " + " ".join(options)

    def to_json(self) -> str:
        """Returns the text of case.json."""
        fields = {
            "seed": self.seed,
            "kinds": self.kinds,
            "nodes": self.nodes,
            "duration_s": self.duration_s,
            "schedule": None if self.schedule is None else json.loads(self.schedule.to_json()),
            "clients": None if self.clients is None else sorted(self.clients),
            "workload": self.workload,
        }
        return json.dumps(fields, indent=1)

    @classmethod
    def from_json(cls, text: str | bytes) -> Case:
        """Parses the result of `to_json`.

        Raises:
            ValueError: `text` is not a case.
        """
        try:
            fields = json.loads(text)
            schedule, clients, workload = fields["schedule"], fields["clients"], fields.get("workload", STORE)
            if workload not in WORKLOADS:
                raise ValueError(f"not a case: unknown workload {workload!r}")
            return cls(
                int(fields["seed"]),
                tuple(fields["kinds"]),
                fields["nodes"],
                float(fields["duration_s"]),
                None if schedule is None else Schedule.from_json(json.dumps(schedule)),
                None if clients is None else frozenset(clients),
                workload,
            )
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError(f"not a case: {error}") from error
