"""Pairs: one scenario of a save and a fault on another node, run under torch's own backend and under raftkv at the same time."""

import json
import os
import random
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import psutil

from raftkv.preloaded.proxies import worker_behind
from raftkv.preloaded.server import PreloadedServer
from raftkv_chaos.rigs.torchrun import PRELOADED
from tests.torch.adoption import C10D, STATIC, Nodes
from tests.torch.agents import CLOCK, descendants
from tests.torch.launches import AT_IMPORT

FORKED = (*PRELOADED, str(Path(__file__).parent / "programs" / "in_own_session.py"))
AGENT, WORKER = (*FORKED, "torch.distributed.run"), shlex.join([*FORKED, "saves_through_fault", "plan.json"])
MODULES = ["torch", "raftkv.client.blocking", "raftkv.client.jobs.participant", "structlog"]
"""Without torch's rendezvous, which reads RAFTKV_ADOPT when it is imported."""
WORKER_FAULTS = ("worker fails", "worker killed")
AGENT_FAULTS = ("agent terminated", "agent killed", "node killed")
PATIENCE_S = 120
JOIN_TIMEOUT_S = 30
"""Only where the job cannot go on, because a launch on a busy machine can take as long."""
TORCH_REACTS_S = 15
"""After the save. An agent of torch that takes longer waits for one of its long timeouts."""
SIGNAL_DELAY_S = 30
"""The longest that torch takes for its signal on a busy machine. It usually takes two seconds."""
PAIRS_AT_A_TIME = 5
LAUNCHING = threading.Semaphore(4)
"""Starting takes most of the CPU time, and too many launches at once would reach the join timeout."""


def leaves_orphans(backend, fault):
    """With the backend, the kernel kills the workers of a killed agent."""
    return fault == "agent killed" and backend != "raftkv"


class Scenario(NamedTuple):
    backend: str = "static"
    """"static" and "c10d" are adopted, and "raftkv" is compared with c10d."""
    process_group: str = "gloo"
    restarts: str = "flag"
    """By torchrun's "flag", by the "option" in RAFTKV_ADOPT that torch lacks, or "none"."""
    nodes: int = 2
    workers: int = 1
    """On each node."""
    shutdown_timeout_s: int = 0
    write_timeout_s: int = 0
    saver: int = 0
    save: str = "file"
    saves_in: str = "main"
    save_s: int = 8
    """About how long the save continues after the fault."""
    others: str = "all_reduce"
    """What the other ranks do meanwhile."""
    fault: str = "worker fails"
    victim: int = 1
    """A rank on another node than the saver's."""
    replaced: bool = False

    @property
    def victim_node(self):
        return self.victim // self.workers

    @property
    def loses_node(self):
        """For good. An adopted job also ends with its master."""
        can_rejoin = self.replaced and self.restarts != "none" and (self.backend == "raftkv" or self.victim_node != 0)
        return self.fault in AGENT_FAULTS and not can_rejoin

    @property
    def torch_signals(self):
        """Whether c10d stops the saver within seconds: a node rejoins, or the store ends."""
        rejoins = self.restarts == "flag" and self.fault in WORKER_FAULTS
        return self.backend != "static" and (rejoins or self.victim_node == 0)

    @property
    def survivors(self):
        """The ranks that a save can still gather from."""
        ranks = range(self.nodes * self.workers)
        return [rank for rank in ranks if leaves_orphans(self.backend, self.fault) or rank // self.workers != self.victim_node]


PAUSE_BETWEEN_FILES = Scenario(save="pauses", save_s=20)
LONG_FINAL_SAVE = Scenario(backend="raftkv", restarts="none", save_s=40, others="exit")
PWRITE = Scenario(save="pwrite", save_s=45)
PWRITE_IN_THREAD = PWRITE._replace(saves_in="thread")
PAUSE_IN_THREAD = PAUSE_BETWEEN_FILES._replace(saves_in="thread")
LINES = Scenario(save="lines", save_s=12)
PREDICTIONS = Scenario(save="predictions", save_s=12)
PREDICTIONS_IN_THREAD = PREDICTIONS._replace(saves_in="thread")
LONG_HANDLER = Scenario(backend="c10d", shutdown_timeout_s=120, saves_in="handler", save_s=40)


def draw(seed, process_group):
    rng = random.Random(seed)
    backend = rng.choice(["static", "c10d", "raftkv"])
    save, saves_in = rng.choice(
        [(save, "main") for save in ("file", "files", "pauses", "pauses", "pwrite", "gather", "recv")]
        + [(save, "thread") for save in ("file", "files", "pwrite")]
        + [(save, "handler") for save in ("file", "pauses")]
    )
    fault = rng.choice(WORKER_FAULTS + AGENT_FAULTS)
    nodes, workers = rng.choice([(2, 1), (2, 1), (2, 1), (3, 1), (2, 2)])
    if save in {"gather", "recv"} and not leaves_orphans(backend, fault) and workers == 1:
        nodes = 3  # a sender has to survive
    saver, victim = (node * workers + rng.randrange(workers) for node in rng.sample(range(nodes), 2))
    timeouts = rng.choice([{}, {}, {"shutdown_timeout_s": 45}, {"write_timeout_s": 45}])
    return Scenario(
        backend=backend,
        process_group=process_group,
        restarts=rng.choice(["none", "flag", "flag" if backend == "raftkv" else "option"]),
        nodes=nodes,
        workers=workers,
        saver=saver,
        save=save,
        saves_in=saves_in,
        save_s=rng.choice([8, 8, 14] if timeouts else [8, 8, 8, 8, 14, 40]),
        others=rng.choice(["all_reduce", "barrier", "recv", "evaluate", "exit"]),
        fault=fault,
        victim=victim,
        replaced=fault in AGENT_FAULTS and rng.random() < 0.5,
        **timeouts,
    )


def reached_within(seconds, reached):
    deadline = CLOCK.now() + seconds
    while not reached() and CLOCK.now() < deadline:
        time.sleep(0.2)
    return reached()


def kill(pids):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


class Outcome(NamedTuple):
    saved: bool
    succeeded: bool
    """Whether all ranks of one world have finished."""
    overlapped: bool
    """Whether the save has written after a worker of a later round had started."""
    codes: list
    """Of the nodes, and then of the replacement; None: still running."""
    moved_on: set
    """The nodes without the fault whose agents have ended or restarted their workers."""


class Side(Nodes):
    """The scenario under torch's own backend."""

    def __init__(self, scenario, folder):
        folder.mkdir()
        super().__init__(folder)
        self.scenario, self.agents = scenario, []
        (folder / "plan.json").write_text(json.dumps(self.plan()))
        self.touch("notes.jsonl")

    def plan(self):
        """Without a signal, the evaluation ends before c10d notices a lost agent, which takes 10 to 15 seconds."""
        evaluation_s = 8 + SIGNAL_DELAY_S * self.scenario.torch_signals
        return self.scenario._asdict() | {"survivors": self.scenario.survivors, "evaluation_s": evaluation_s}

    def launch_of(self, node):
        """The flags of its rendezvous, and its variables."""
        timeout_s = self.scenario.shutdown_timeout_s
        variables = {"TORCH_ELASTIC_SHUTDOWN_TIMEOUT": str(timeout_s)} if timeout_s else {}
        return STATIC if self.scenario.backend == "static" else C10D, {"adopt": "0", **variables}

    def add_agent(self, node):
        scenario, (form, variables) = self.scenario, self.launch_of(node)
        form += f" --nnodes {scenario.nodes} --nproc-per-node {scenario.workers}"
        form += " --max-restarts 2" * (scenario.restarts == "flag")
        variables["TMPDIR"] = os.environ["TMPDIR"]  # that of the preloaded process
        self.agents.append(self.start(form, node, program=WORKER, launcher=AGENT, **variables))

    def _kill_orphans(self):
        for process in psutil.process_iter(["cwd"]):
            if process.info["cwd"] == str(self.folder):
                kill([process.pid])
        kill(self.members())

    def notes(self, *events):
        lines = (self.folder / "notes.jsonl").read_text().split("\n")[:-1]
        return [note for note in map(json.loads, lines) if note["event"] in events]

    def pid_of(self, rank):
        return next(note["pid"] for note in self.notes("started") if note["rank"] == rank)

    def run_until_save_is_decided(self):
        with LAUNCHING:
            for node in range(self.scenario.nodes):
                self.add_agent(node)
            reached_within(PATIENCE_S, lambda: self.is_ready() or any(not agent.running for agent in self.agents))
        self.check_launch()
        self.inject_fault()
        assert reached_within(self.scenario.save_s + PATIENCE_S, self.is_save_decided), "the save neither ends nor fails"

    def is_ready(self):
        return len(self.notes("ready")) == self.scenario.nodes * self.scenario.workers and self.notes("wrote", "evaluates")

    def check_launch(self):
        assert self.is_ready(), "the workers do not start"
        assert not any(agent.said("without preloaded modules") for agent in self.agents)
        assert all(note["agent"].endswith(f"node{note['rank'] // self.scenario.workers}") for note in self.notes("started"))

    def inject_fault(self):
        node = self.scenario.victim_node
        agent = worker_behind(self.agents[node].pid)
        started = descendants(agent)
        self.touch("fault")
        match self.scenario.fault:
            case "worker killed":
                kill([self.pid_of(self.scenario.victim)])
            case "agent terminated":
                os.kill(agent, signal.SIGTERM)
            case "agent killed":
                kill([agent])
            case "node killed":
                kill([agent, *started, *map(worker_behind, started)])
        if self.scenario.replaced:
            self.agents[node].wait()
            self.add_agent(node)

    def is_save_decided(self):
        return self.notes("saved", "unsignalled") or not psutil.pid_exists(self.pid_of(self.scenario.saver))

    def has_ended(self):
        return self.notes("started") and not any(agent.running for agent in self.agents)

    def has_moved_on(self):
        return self.outcome().moved_on == self.unharmed_nodes()

    def unharmed_nodes(self):
        return set(range(self.scenario.nodes)) - {self.scenario.victim_node}

    def outcome(self):
        codes = [agent.process.poll() for agent in self.agents]
        restarted = {note["agent"] for note in self.notes("restarted")}
        events = [note["event"] for note in self.notes("restarted", "wrote")]
        worlds = Counter(note["world"] for note in self.notes("finished"))
        return Outcome(
            saved=bool(self.notes("saved")),
            succeeded=self.scenario.nodes * self.scenario.workers in worlds.values(),
            overlapped=bool(restarted) and "wrote" in events[events.index("restarted") :],
            codes=codes,
            moved_on={
                node for node in self.unharmed_nodes() if codes[node] is not None or self.agents[node].log.stem in restarted
            },
        )


class RaftkvSide(Side):
    def __init__(self, scenario, folder, endpoints):
        super().__init__(scenario, folder)
        self.endpoints = endpoints

    def launch_of(self, node):
        scenario = self.scenario
        options = {
            "join_timeout": JOIN_TIMEOUT_S if scenario.loses_node else 600,
            "shutdown_timeout": scenario.shutdown_timeout_s,
            "write_timeout": scenario.write_timeout_s,
            "restarts": 2 * (scenario.restarts == "option"),
        }
        conf = ",".join(f"{name}={value}" for name, value in options.items() if value)
        if scenario.backend != "raftkv":
            return super().launch_of(node)[0], {"adopt": f"{conf},embed_dir={self.folder}/raftkv-embed"}
        form = f"--rdzv-backend raftkv --rdzv-endpoint {self.endpoints} --rdzv-id {self.folder.parent.name}"
        return f"{form} --rdzv-conf {conf},slot={node + 1} --local-addr {{address}}", {"adopt": "0"}

    def check_launch(self):
        super().check_launch()
        assert self.scenario.backend == "raftkv" or self.agents[0].said("adopted this"), "the launch is declined"


class Pair(NamedTuple):
    torch: Outcome
    raftkv: Outcome
    must_move_on: set

    def violations(self):
        ours = self.raftkv
        checks = {
            "a save that completes under torch does not complete": self.torch.saved and not ours.saved,
            "an agent exits with 0 although the job has not succeeded": 0 in ours.codes and not ours.succeeded,
            "a later round starts during the save": ours.overlapped,
            "an agent neither ends nor restarts": self.must_move_on - ours.moved_on,
        }
        return [text for text, is_violated in checks.items() if is_violated]


def with_margin(scenario):
    """A longer save where torch may stop it, because otherwise it could end before a signal that is late."""
    if scenario.saves_in == "handler":
        return scenario
    third_rank_may_fail = scenario.nodes * scenario.workers > 2
    return scenario._replace(save_s=scenario.save_s + (SIGNAL_DELAY_S if scenario.torch_signals else 6 * third_rank_may_fail))


def run_pair(scenario, folder, endpoints):
    """The folder's name is the job's, and it gets the agents' logs."""
    with RaftkvSide(scenario, folder / "raftkv", endpoints) as ours:
        with ThreadPoolExecutor(1) as pool, Side(with_margin(scenario), folder / "torch") as torchs:
            running = pool.submit(ours.run_until_save_is_decided)
            torchs.run_until_save_is_decided()
            reached_within(TORCH_REACTS_S, lambda: torchs.has_moved_on() or ours.has_ended())
            oracle = torchs.outcome()
        running.result()
        must_move_on, may_hang = oracle.moved_on, scenario.process_group == "nccl"
        if may_hang and scenario.restarts != "none":  # torch restarts after NCCL's watchdog, which the simulation lacks
            must_move_on, may_hang = ours.unharmed_nodes(), False
        if scenario.backend != "raftkv" and scenario.victim_node == 0 and scenario.replaced:  # a limit in adoption.md
            must_move_on, may_hang = set(), True
        reached_within(TORCH_REACTS_S if may_hang else PATIENCE_S, ours.has_ended)
        reached_within(PATIENCE_S, lambda: must_move_on <= ours.outcome().moved_on)
        return Pair(oracle, ours.outcome(), must_move_on)


def check_seeds(seeds, process_group, folders, endpoints, subtests):
    """Runs several pairs at a time, and reports each as a subtest."""
    pool = ThreadPoolExecutor(PAIRS_AT_A_TIME)
    try:
        scenarios = {seed: draw(seed, process_group) for seed in seeds}
        runs = {
            seed: pool.submit(run_pair, each, folders.mktemp(f"pair{seed}-"), endpoints) for seed, each in scenarios.items()
        }
        for seed, run in runs.items():
            with subtests.test(seed=seed):
                print(scenarios[seed])  # noqa: T201 (pytest shows it)
                pair = run.result()
                print(f"torch:  {pair.torch}\nraftkv: {pair.raftkv}")  # noqa: T201
                assert not pair.violations(), pair.violations()
    finally:
        pool.shutdown(cancel_futures=True)


@contextmanager
def forked_agents_and_workers(temporary):
    """torch looks up the name of each address, so a slow name server would delay the launches."""
    with patch.dict(os.environ, AT_IMPORT, RES_OPTIONS="attempts:0", TMPDIR=str(temporary)), closing(PreloadedServer(MODULES)):
        subprocess.run([sys.executable, *PRELOADED, os.devnull], check=True)  # waits for the imports
        yield
