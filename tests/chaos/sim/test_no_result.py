"""A simulated run gets no `ok` if it has nothing to check, or if a checker reaches its limit."""

import asyncio

import pytest
from click.testing import CliRunner

from raftkv.errors import OutcomeUnknownError
from raftkv_chaos.sim.clients.tcpstore import TcpStoreModel
from raftkv_chaos.sim.clients.users import User
from raftkv_chaos.sim.command import sim
from raftkv_chaos.sim.knobs import CLIENT, SWARM, USERS
from raftkv_chaos.sim.run import MIN_ACKNOWLEDGED, UNKNOWN, VOID, run_seed
from raftkv_chaos.sim.scripts import runner
from raftkv_jepsen.history import Operation
from raftkv_jepsen.linearizability import check_linearizable
from raftkv_jepsen.linearizability.budget import Budget


def test_scripts_that_write_but_never_finish_are_void(monkeypatch):
    async def unfinished(stage):
        await asyncio.gather(*(stage.client.put(stage.name, "") for _ in range(MIN_ACKNOWLEDGED)))
        raise OutcomeUnknownError("as after a fault")

    monkeypatch.setattr(runner, "SCRIPTS", [unfinished])
    result = run_seed(1, kinds=(), nodes=1, duration_s=1.0, workload=CLIENT, clients=frozenset({1}))
    assert result.counts["committed"] > MIN_ACKNOWLEDGED
    assert result.verdict == VOID


def test_responses_without_a_decision_about_access_are_void(monkeypatch):
    monkeypatch.setattr(User, "act", lambda user: user.authenticate("u1"))  # authentication is not enabled
    result = run_seed(3, kinds=(), nodes=1, duration_s=10.0, workload=USERS, clients=frozenset({2}))
    assert result.counts["acknowledged"] > MIN_ACKNOWLEDGED
    assert result.verdict == VOID


def test_a_search_of_a_training_that_reaches_its_limit_is_unknown(monkeypatch):
    monkeypatch.setattr("raftkv_chaos.sim.training.MAX_STEPS", 1)
    monkeypatch.setattr("raftkv_jepsen.linearizability.search.STEPS_BETWEEN_CLOCK_READS", 1)
    monkeypatch.setattr("raftkv_jepsen.linearizability.budget.MIN_STEPS", 1)
    result = run_seed(8, kinds=(), nodes=1, duration_s=5.0, workload=SWARM)
    assert (result.verdict, result.text) == (UNKNOWN, "tcpstore")


@pytest.mark.parametrize(
    ("popped", "validity"),
    [
        ([number ^ 1 for number in range(60)], "ok"),
        ([1, 0, 2], "ok"),
        ([0, 2, 1], "violation"),
        ([0, 0], "violation"),
        ([2], "violation"),
    ],
)
def test_a_long_queue_with_pairs_of_concurrent_pushes_gets_a_verdict(popped, validity):
    history = []
    for number in range(60):
        call = 2 * number - number % 2
        history.append(Operation(number, "tcpstore", ("QUEUE_PUSH", ("/q",), (str(number),)), None, call, call + 2))
    for place, number in enumerate(popped, 100):
        history.append(Operation(0, "tcpstore", ("QUEUE_POP", ("/q",), ()), str(number), 2 * place, 2 * place + 1))
    assert check_linearizable(history, TcpStoreModel(history), Budget(max_steps=10_000)).validity == validity


@pytest.mark.parametrize(("workloads", "code"), [("store,users", 2), ("store", 0)])
def test_each_workload_needs_a_seed_that_is_not_void(monkeypatch, workloads, code):
    def run_case(case):
        return run_seed(5, kinds=(), nodes=1, duration_s=2.0, clients=frozenset() if case.seed else None)

    monkeypatch.setattr("raftkv_chaos.sim.command.run_case", run_case)
    result = CliRunner().invoke(
        sim, ["--seeds=0..2", f"--workload={workloads}", "--executor=concurrent.futures:ThreadPoolExecutor"]
    )
    assert "1 void" in result.output
    assert (result.exit_code, "no result for the workload users" in result.output) == (code, bool(code))
