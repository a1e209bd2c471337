"""The workload `client`: its scripts hold for the real client, and its checks find bugs in it."""

import asyncio

import pytest

from raftkv.client.transport.connection import Connection
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.knobs import CLIENT
from raftkv_chaos.sim.run import OK, VIOLATION, run_seed
from raftkv_chaos.sim.scripts import access, jobs, keys, runner, waits
from raftkv_chaos.sim.scripts.script import raises, same


def run_script(monkeypatch, script, seed=1):
    monkeypatch.setattr(runner, "SCRIPTS", [script])
    return run_seed(seed, kinds=(), nodes=1, duration_s=1.0, workload=CLIENT, clients=frozenset({1}))


@pytest.mark.parametrize("script", [jobs.end_of_a_round, jobs.misuse, keys.copies, jobs.restarted_node, waits.wakeups])
def test_waits_end_with_their_round_and_unopened_objects_can_be_closed(monkeypatch, script):
    result = run_script(monkeypatch, script)
    assert (result.found_by, result.counts["acknowledged"] > 0) == ("", True), str(result)


def test_runs_under_one_name_follow_each_other(monkeypatch):
    assert run_script(monkeypatch, jobs.runs_under_one_name, seed=2).verdict == OK
    monkeypatch.setattr("raftkv.server.state.jobs.runs.Run.includes", lambda *_: True)
    assert run_script(monkeypatch, jobs.runs_under_one_name, seed=2).verdict == VIOLATION


def test_random_keys_and_handshakes_do_not_change_a_trace(monkeypatch):
    runner.certificates.cache_clear()
    first, second = (run_script(monkeypatch, access.tls) for _ in range(2))
    assert (first.found_by, first.trace) == ("", second.trace), str(first)


def test_a_client_that_ignores_the_limit_of_streams_is_found(monkeypatch):
    monkeypatch.setattr(Connection, "_free_streams", lambda _: 1)
    monkeypatch.setattr("raftkv_chaos.sim.scripts.script.PROXIED_SHARE", 1.0)
    result = run_script(monkeypatch, keys.crowd)
    assert (result.verdict, result.found_by) == (VIOLATION, "http2")


def test_a_cancellation_that_the_program_has_not_caused_is_a_violation(monkeypatch):
    async def cancelled(stage):
        task = stage.start(asyncio.sleep(1.0))
        task.cancel()
        await task

    result = run_script(monkeypatch, cancelled)
    assert (result.verdict, result.found_by) == (VIOLATION, "exception")


def test_a_wrong_result_names_the_line_of_its_script():
    with pytest.raises(ViolationError, match=r"names_the_line_of_its_script, line \d+: 1 instead of 2"):
        same(1, 2)
    with pytest.raises(ViolationError, match=r"names_the_line_of_its_script, line \d+: no .*KeyError"), raises(KeyError):
        pass
    with pytest.raises(ViolationError, match="lacks 'advice'"), raises(KeyError, "advice"):
        raise KeyError
