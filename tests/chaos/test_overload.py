"""Live runs with a large initial state, a throttled disk and noisy clients."""

import pytest

from raftkv_chaos.faults import LEADER, MemberChange
from raftkv_chaos.live.noisy_client import HABITS
from raftkv_chaos.live.overload import NoisyClient, ThrottledDisk
from raftkv_chaos.live.plan import NEMESES, draw
from raftkv_chaos.schedule import Schedule
from tests.campaigns import campaign
from tests.chaos.runs import chaos, passed


def test_overload_overlaps_no_other_fault_and_can_be_repeated():
    for seed in range(20):
        schedule = draw(seed, tuple(NEMESES), nodes=3, seconds=120.0)
        assert Schedule.from_json(schedule.to_json()) == schedule
        overloads = [fault for fault in schedule.faults if isinstance(fault, NoisyClient | ThrottledDisk)]
        assert len({type(fault) for fault in overloads}) == 2
        for fault in overloads:
            assert [other for other in schedule.faults if other.at_s < fault.end_s and fault.at_s < other.end_s] == [fault]


def test_an_overloaded_node_keeps_responding(tmp_path):
    faults = campaign(
        [NoisyClient(at_s=0.5, for_s=1.5, node=1, habit="times-out")],
        [
            *(NoisyClient(at_s=1 + 7 * number, for_s=6, node=LEADER, habit=habit) for number, habit in enumerate(HABITS)),
            ThrottledDisk(at_s=23, for_s=15, node=LEADER, bytes_per_s=1_000_000),
            ThrottledDisk(at_s=41, for_s=20, node=2, bytes_per_s=1_000_000, snapshot=True),
        ],
    )
    seconds = faults[-1].end_s
    (tmp_path / "faults.json").write_text(Schedule(tuple(faults), seconds).to_json())
    size = campaign(["--nodes=1", "--initial-state=1M"], ["--initial-state=60M"])
    done = chaos(
        tmp_path / "run",
        *size,
        f"--time={seconds}",
        f"--schedule={tmp_path / 'faults.json'}",
        "--workload=register",
        "--large-values",
    )
    verdicts = passed(done, tmp_path / "run")["verdicts"]
    assert verdicts["overload"]["counts"]["requests"]
    assert verdicts["ballast"]["counts"]["keys"] >= 250
    assert verdicts["large values"]["counts"]["writes"]


@pytest.mark.exhaustive
def test_a_replacement_of_a_member_waits_for_the_one_before_it(tmp_path):
    faults = tuple(MemberChange(at_s=at_s, action="replace", node=node) for at_s, node in ((1.0, 1), (1.1, 2)))
    (tmp_path / "faults.json").write_text(Schedule(faults, 3.0).to_json())
    done = chaos(tmp_path / "run", "--time=3", f"--schedule={tmp_path / 'faults.json'}", "--workload=register")
    passed(done, tmp_path / "run")
    assert "n2 replaced" in done.stdout + done.stderr
