"""Failing cases are shrunk, saved and replayed."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Thread
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from raftkv.server.replica.storage_writer import StorageWriter
from raftkv.server.storage.engine import Batch
from raftkv_chaos.command import main
from raftkv_chaos.faults import Crash
from raftkv_chaos.schedule import Schedule
from raftkv_chaos.sim.campaign import ExecutorError, make_executor, run_cases
from raftkv_chaos.sim.case import Case
from raftkv_chaos.sim.command import sim
from raftkv_chaos.sim.machine.loop import VirtualLoop
from raftkv_chaos.sim.machine.machine_time import START_UNIX_S
from raftkv_chaos.sim.machine.python_time import simulated_time
from raftkv_chaos.sim.report import write_report
from raftkv_chaos.sim.run import OK, VIOLATION, SeedResult
from raftkv_chaos.sim.shrinking import Shrinker

FAULTS = tuple(Crash(at_s=float(at), node=at % 3 + 1) for at in range(10))
CASE = Case(7, schedule=Schedule(FAULTS, 20.0), clients=frozenset(range(1, 6)))


def broken_by(case: Case, times: set[float], clients: set[int]) -> SeedResult:
    assert case.schedule is not None
    assert case.clients is not None
    fails = times <= {fault.at_s for fault in case.schedule.faults} and clients <= case.clients
    return SeedResult(case.seed, VIOLATION if fails else OK, found_by="durability" if fails else "")


def test_shrinking_keeps_only_what_is_needed() -> None:
    shrinker = Shrinker(CASE, "durability", run_case=lambda case: broken_by(case, {3.0, 8.0}, {2}))
    small = shrinker.shrink()
    assert small.schedule is not None
    assert [fault.at_s for fault in small.schedule.faults] == [3.0, 8.0]
    assert small.clients == frozenset({2})
    assert shrinker.runs < 60


def test_a_case_with_another_failure_is_not_accepted_as_smaller() -> None:
    shrinker = Shrinker(CASE, "log matching", run_case=lambda case: broken_by(case, set(), set()))
    assert shrinker.shrink() == CASE


def test_a_case_can_be_saved_and_loaded() -> None:
    assert Case.from_json(CASE.to_json()) == CASE
    assert Case.from_json(Case(1, ("crash",), 5, 3.0).to_json()) == Case(1, ("crash",), 5, 3.0)
    with pytest.raises(ValueError, match="not a case"):
        Case.from_json("{}")


def test_a_case_contains_the_command_that_replays_it(tmp_path: Path) -> None:
    assert Case(9).command() == "raftkv-chaos sim --seeds 9"
    assert Case(9, ("crash", "disk"), 3, 5.0).command() == "raftkv-chaos sim --seeds 9 --nemesis crash,disk --nodes 3 --time 5"
    assert CASE.command(tmp_path / "case.json") == f"raftkv-chaos sim --case {tmp_path}/case.json"


def test_a_report_is_complete(tmp_path: Path) -> None:
    case = Case(3, duration_s=1.0)
    write_report(tmp_path, case, case.run(keep=True))
    names = {"case.json", "faults.txt", "history.jsonl", "log.jsonl", "report.html", "verdict.json"}
    names |= {"nodes.log", "messages.log"}
    assert {file.name for file in tmp_path.iterdir()} == names
    assert Case.from_json((tmp_path / "case.json").read_text()) == case


def test_the_command_reports_how_many_seeds_passed() -> None:
    result = CliRunner().invoke(sim, ["--seeds", "5", "--time", "2"])
    assert result.exit_code == 0
    assert result.output.startswith("1/1 seeds, 0 failed, ")


def test_a_failing_seed_is_shrunk_and_the_reported_commands_replay_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def write(self: StorageWriter, batch: Batch, *, sync: bool) -> None:
        self._engine.write(batch, sync=False)

    monkeypatch.setattr(StorageWriter, "_write", write)
    result = CliRunner().invoke(sim, ["--seeds", "1", "--time", "2", "--folder", str(tmp_path)])
    assert result.exit_code == 1
    assert "seed 1: violation  messages are durable" in result.output
    assert "0 faults and 1 clients are enough" in result.output
    assert "  raftkv-chaos sim --seeds 1 --time 2\n" in result.output
    case = tmp_path / "chaos-sim-1" / "case.json"
    assert f"  raftkv-chaos sim --case {case}\n" in result.output
    assert CliRunner().invoke(sim, ["--case", str(case), "--no-shrink", "--folder", str(tmp_path)]).exit_code == 1


def test_runs_without_operations_are_inconclusive(tmp_path: Path) -> None:
    (tmp_path / "case.json").write_text(Case(3, duration_s=1.0, clients=frozenset()).to_json())
    result = CliRunner().invoke(sim, ["--case", str(tmp_path / "case.json")])
    assert result.exit_code == 2
    assert "1 void" in result.output


@pytest.mark.parametrize(
    "options", [["--seeds", "x"], ["--seeds", "5..5"], ["--nemesis", "rain"], ["--seeds", "1..3", "--executor", "nowhere:made"]]
)
def test_invalid_options_are_rejected(options: list[str]) -> None:
    assert CliRunner().invoke(sim, options).exit_code == 2


@pytest.mark.exhaustive
def test_seeds_give_the_same_result_on_any_executor() -> None:
    cases = [Case(seed, duration_s=1.0) for seed in (3, 7)]
    with make_executor("concurrent.futures:ThreadPoolExecutor", 1) as executor:
        found = {case.seed: result.trace for case, result in run_cases(cases, executor, 2)}
    assert found == {case.seed: case.run().trace for case in cases}
    options = ["--seeds", "3..5", "--time", "1", "--executor", "concurrent.futures:ThreadPoolExecutor"]
    result = CliRunner().invoke(sim, options)
    assert result.exit_code == 0
    assert "2/2 seeds, 0 failed" in result.output


def test_dask_provides_the_executor_and_its_absence_is_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    addresses: list[str] = []

    class Client:
        def __init__(self, address: str, *, timeout: float) -> None:
            assert timeout
            addresses.append(address)

        def get_executor(self) -> ThreadPoolExecutor:
            return ThreadPoolExecutor(1)

    monkeypatch.setitem(sys.modules, "distributed", SimpleNamespace(Client=Client))
    with make_executor("dask://scheduler:8786", 1):
        assert addresses == ["tcp://scheduler:8786"]
    monkeypatch.setitem(sys.modules, "distributed", None)
    result = CliRunner().invoke(sim, ["--seeds", "1..3", "--executor", "dask://scheduler:8786"])
    assert result.exit_code == 2
    assert "pip install distributed" in result.output


def test_a_simulation_does_not_change_the_clock_of_other_threads() -> None:
    seen: list[bool] = []
    real, loop = time.time_ns, VirtualLoop()
    with closing(loop), simulated_time(loop):
        assert time.time_ns() == int(START_UNIX_S * 1e9)
        other = Thread(target=lambda: seen.append(time.time_ns() != int(START_UNIX_S * 1e9)))
        other.start()
        other.join()
    assert seen == [True]
    assert time.time_ns is real


def test_an_interrupted_run_reports_no_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(_case: Case) -> SeedResult:
        raise KeyboardInterrupt

    monkeypatch.setattr(Case, "run", interrupt)
    monkeypatch.setattr(sys, "argv", ["raftkv-chaos", "sim", "--seeds", "1"])
    with pytest.raises(SystemExit) as ended:
        main()
    assert ended.value.code == 2


def test_any_executor_is_accepted() -> None:
    with make_executor("concurrent.futures:ThreadPoolExecutor", 1) as executor:
        assert executor.submit(len, "abc").result() == 3
    with pytest.raises(ExecutorError, match="is not a"):
        make_executor("collections:OrderedDict", 1)
