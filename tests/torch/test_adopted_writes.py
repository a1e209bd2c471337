"""How an adopted launch stops workers that are writing a file."""

import os
import signal
import subprocess
from types import SimpleNamespace

import pytest

from raftkv._stops.open_files import OpenFiles
from raftkv.pb import rendezvous as pb
from raftkv.torch._adopt.write_limit import has_newcomer
from tests.embed.leftovers import until
from tests.torch.adoption import C10D, STATIC, outcome
from tests.torch.agents import TORCHRUN

exhaustive = pytest.mark.exhaustive
LONG_SAVE = "(exec 3>last.pt; note saving; until [ -e end ]; do head -c 70000 /dev/zero >&3; sleep 0.2; done); note saved"
SAVES_OR_FAILS = f"once || exit 0; if [ $RANK = 0 ]; then {LONG_SAVE}; else await fail; exit 1; fi"
RECEIVES = """
import os, sys, time, torch, torch.distributed as dist
dist.init_process_group("gloo")
dist.barrier()
saver, receiver, sender = map(int, sys.argv[1:])
print("ready")
if dist.get_rank() == receiver:
    dist.recv(torch.ones(1), sender)
if dist.get_rank() == saver:
    with open("last.pt", "wb", 0) as file:
        while not os.path.exists("end"):
            file.write(bytes(4000))
            time.sleep(0.1)
    print("has saved")
time.sleep(999)
"""
HANGS_AND_WRITES = """
import os, sys, threading, time, torch.distributed as dist
if os.environ["TORCHELASTIC_RESTART_COUNT"] != "0":
    sys.exit()
def record():
    with open("metrics.bin", "wb", 0) as file:
        while file.write(bytes(4000)):
            time.sleep(0.1)
dist.init_process_group("gloo")
if dist.get_rank():
    threading.Thread(target=record).start()
    time.sleep(999)
dist.barrier()
"""


@pytest.mark.parametrize(
    ("kind", "status", "expected"),
    [
        ("WORKER_FAILED", {"round": 3, "ready": 1, "awaited": 2}, False),
        ("DIED", {"round": 3, "ready": 1, "awaited": 1}, False),
        ("DIED", {"round": 3, "ready": 2, "awaited": 1}, True),
        ("DIED", {"round": 2, "token": 7, "waiting": 1}, True),
        ("DIED", {"round": 3, "token": 8, "waiting": 1}, False),
        ("GROWTH", {"round": 4, "ready": 2, "awaited": 1}, False),
    ],
)
def test_newcomer_after_the_second_round_of_three_nodes(kind, status, expected):
    world = SimpleNamespace(number=2, token=7, world_size=3)
    assert has_newcomer(pb.JobStatus(rules=9, end={"kind": kind}, **status), world) == expected


@exhaustive
def test_requested_timeout_restarts_a_hung_worker_that_keeps_writing(unchanged):
    (unchanged.folder / "hangs.py").write_text(HANGS_AND_WRITES)
    both = unchanged.both(STATIC, "restarts=1,standstill_timeout=4", program="hangs.py")
    both[1].until_said("finished writing")
    assert outcome(both) == "exit 0; exit 0"


@exhaustive
def test_pause_between_two_files_does_not_end_a_save_when_another_agent_is_killed(unchanged):
    saver, lost = unchanged.running(STATIC, work=f"[ $RANK = 0 ] || await never; await begin; {LONG_SAVE}")
    lost.kill()
    assert not saver.ended_within(7)
    unchanged.touch("begin")
    saver.until_said("finished writing")
    unchanged.touch("end")
    assert outcome([saver]) == "0/2 saving saved exit 1"


@exhaustive
def test_silent_member_does_not_end_a_save_of_several_files(unchanged):
    save = "until [ -e end ]; do i=$((i+1)); sleep 0.7 3>part$i.pt; sleep 1; done; note saved"
    both = unchanged.running(STATIC, "restarts=1,disconnect_grace=1m", SAVES_OR_FAILS.replace(LONG_SAVE, save))
    unchanged.touch("fail")
    both[0].until_said("finished writing")
    (member,) = unchanged.members()
    os.kill(member, signal.SIGSTOP)
    assert not both[0].ended_within(35)
    os.kill(member, signal.SIGCONT)
    unchanged.touch("end")
    assert outcome(both) == "0/2 saved 0/2 exit 0; 1/2 1/2 exit 0"


def receiving(unchanged, options, ranks):
    (unchanged.folder / "receives.py").write_text(RECEIVES)
    nodes = [unchanged.start(f"{C10D} --nnodes 3 {options}", rank, program=f"receives.py {ranks}") for rank in range(3)]
    for each in nodes:
        each.until_said("ready")
    return nodes


@exhaustive
@pytest.mark.timeout(300)
def test_failure_that_follows_a_killed_agent_does_not_limit_a_save(unchanged):
    saver, _, sender = receiving(unchanged, "--max-restarts 1", "0 1 2")
    sender.process.kill()
    assert not saver.ended_within(40)
    unchanged.touch("end")
    saver.until_said("has saved")


@exhaustive
@pytest.mark.timeout(300)
def test_end_of_the_master_limits_a_save_although_a_third_agent_has_closed_the_job(unchanged):
    master, saver, _ = receiving(unchanged, "", "1 2 0")
    master.process.terminate()
    assert saver.wait() == 1


@exhaustive
def test_restart_of_a_node_with_several_workers_limits_a_save(unchanged):
    form, work = f"{C10D} --nnodes 2:3 --nproc-per-node 2 --max-restarts 1", "[ -e fail ] && exit; "
    work += f"case $RANK in 0) {LONG_SAVE};; 2) await fail; exit 1;; *) await never;; esac"
    nodes = [unchanged.start(form, rank, work=work) for rank in range(3)]
    for each in nodes:
        each.until_ran(2)
    saver, failing, lost = sorted(nodes, key=lambda each: sorted(each.ran()))
    saver.until_ran(3)
    lost.process.terminate()
    saver.until_said("finished writing")
    unchanged.touch("fail")
    assert [saver.wait(), failing.wait()] == [0, 0]


@exhaustive
def test_write_timeout_limits_the_wait(unchanged):
    both = unchanged.running(STATIC, "restarts=1,write_timeout=0", SAVES_OR_FAILS)
    both[0].until_ran(2)
    unchanged.touch("fail")
    assert outcome(both) == "0/2 saving 0/2 exit 0; 1/2 1/2 exit 0"


@exhaustive
def test_failure_of_a_sibling_limits_the_wait(unchanged):
    writer, lost = unchanged.running(f"{STATIC} --nproc-per-node 2", work=SAVES_OR_FAILS.removeprefix("once || exit 0;"))
    writer.until_ran(3)
    lost.process.kill()
    writer.until_said("finished writing")
    unchanged.touch("fail")
    assert writer.wait() == 1


@exhaustive
@pytest.mark.parametrize("event", ["third_agent", "third_worker", "master"])
def test_end_of_the_master_limits_a_save_only_if_it_came_first(unchanged, event):
    form, works = C10D.replace("nnodes 2", "nnodes 3"), ("await finish", LONG_SAVE, "await fail; exit 1")
    master, saver, third = (unchanged.start(form, rank, work=work) for rank, work in enumerate(works))
    saver.until_ran(2)
    master.until_ran()
    third.until_ran()
    if event == "third_worker":
        unchanged.touch("fail")
        third.wait()
        unchanged.touch("finish")
    else:
        (master if event == "master" else third).process.terminate()
    assert master.wait() == 1
    if event != "master":
        assert not saver.ended_within(50)
        unchanged.touch("end")
    assert (saver.wait(), "saved" in saver.ran()) == (1, event != "master")


@exhaustive
@pytest.mark.parametrize("output", ["out.bin", "/dev/null"])
def test_elastic_world_starts_no_worker_beside_a_handler_of_sigterm(unchanged, output):
    save = f"exec 3>{output}; trap 'note saving; await end; exit' TERM; note ready; await never"
    work = f"once || {{ await end; exit; }}; if [ $RANK = 0 ]; then {save}; else await fail; exit 1; fi"
    both = unchanged.running(C10D.replace("nnodes 2", "nnodes 1:2"), "restarts=1,last_call_timeout=15s,write_timeout=5s", work)
    saver, other = sorted(both, key=lambda each: each.ran())
    saver.until_ran(2)
    unchanged.touch("fail")
    saver.until_ran(3)
    assert not other.ended_within(18)
    assert other.ran() == ["1/2"]
    unchanged.touch("end")
    assert other.wait() == 0


@exhaustive
def test_elastic_world_starts_no_worker_beside_a_save(unchanged):
    form, work = C10D.replace("nnodes 2", "nnodes 1:2"), SAVES_OR_FAILS.replace("exit 0", "{ await finish; exit; }")
    both = unchanged.running(form, "restarts=1,last_call_timeout=15s", work)
    saver, other = sorted(both, key=lambda each: each.ran())
    saver.until_ran(2)
    unchanged.touch("fail")
    assert not other.ended_within(25)
    assert other.ran() == ["1/2"]
    unchanged.touch("end")
    saver.until_ran(4)
    unchanged.touch("finish")
    assert ([each.wait() for each in both], saver.ran()[2]) == ([0, 0], "saved")


@exhaustive
def test_blocked_write_delays_a_restart_of_c10d_only_briefly(unchanged):
    save = "mkfifo slow.pt; exec 3<>slow.pt; note saving; dd if=/dev/zero of=slow.pt bs=1M count=1"
    work = f"once || exit 0; if [ $RANK = 0 ]; then {save}; else await fail; exit 1; fi"
    both = unchanged.running(f"{C10D} --max-restarts 1", "shutdown_timeout=1s", work)
    both[0].until_ran(2)
    unchanged.touch("fail")
    assert not both[0].ended_within(20)
    assert outcome(both) == "0/2 saving 0/2 exit 0; 1/2 1/2 exit 0"


@exhaustive
@pytest.mark.parametrize(
    ("form", "fault"),
    [(f"{STATIC} --max-restarts 1", "worker"), (C10D, "worker"), (f"{C10D} --max-restarts 1", "agent")],
    ids=["static", "c10d", "lost_node"],
)
def test_save_that_torch_would_let_finish_outlasts_the_join_timeout(unchanged, form, fault):
    saver, other = unchanged.running(form, "restarts=1,join_timeout=20s", SAVES_OR_FAILS)
    saver.until_ran(2)
    unchanged.touch("fail") if fault == "worker" else other.process.kill()
    assert not saver.ended_within(40)
    unchanged.touch("end")
    rest = "0/2 exit 0; 1/2 1/2 exit 0" if fault == "worker" else "exit 1; 1/2 exit -9"
    assert outcome([saver, other]) == f"0/2 saving saved {rest}"


@exhaustive
def test_worker_that_keeps_writing_does_not_lock_out_a_replacement_under_c10d(unchanged):
    work, adopt = f"once || exit 0; if [ $RANK = 0 ]; then {LONG_SAVE}; else await never; fi", "restarts=1,join_timeout=40s"
    writer, lost = unchanged.running(C10D, adopt, work)
    writer.until_ran(2)
    lost.process.kill()
    writer.until_said("finished writing")
    replacement = unchanged.start(C10D, 1, adopt)
    replacement.until_said("adopted this")
    assert outcome([writer, replacement]) == "0/2 saving 0/2 exit 0; 1/2 exit 0"


@exhaustive
def test_sigterm_ends_the_wait_for_a_file(unchanged):
    writer, lost = unchanged.running(STATIC, work=f"if [ $RANK = 0 ]; then {LONG_SAVE}; else await never; fi")
    writer.until_ran(2)
    lost.process.kill()
    writer.until_said("finished writing")
    writer.process.terminate()
    assert outcome([writer]) == "0/2 saving exit 1"


@exhaustive
def test_write_counts_as_hung_after_ten_minutes_without_progress(tmp_path):
    os.mkfifo(fifo := tmp_path / "slow.pt")
    program = "import os, sys; os.write(os.open(sys.argv[1], os.O_RDWR), bytes(8 << 20))"

    def counts_after(seconds):
        files = OpenFiles(idle_s=30)
        return files.active([writer.pid], 0) and files.active([writer.pid], seconds)

    with subprocess.Popen([TORCHRUN[0], "-c", program, fifo]) as writer:
        try:
            until(lambda: counts_after(599), timeout_s=20)
            assert not counts_after(601)
        finally:
            writer.kill()


@exhaustive
@pytest.mark.parametrize(("adopt", "wait_s"), [("shutdown_timeout=5s", 20), ("restarts=1", 10)])
def test_worker_gets_no_signal_while_it_writes_a_file(unchanged, adopt, wait_s):
    work = f"once || exit 0; if [ $RANK = 0 ]; then {LONG_SAVE}; await never; else await fail; exit 1; fi"
    both = saver, other = unchanged.running(STATIC, adopt, work)
    saver.until_ran(2)
    unchanged.touch("fail") if "restarts" in adopt else other.process.terminate()
    saver.until_said("finished writing .*last.pt")
    assert not saver.ended_within(wait_s)
    unchanged.touch("end")
    rest = "0/2 exit 0; 1/2 1/2 exit 0" if "restarts" in adopt else "exit 1; 1/2 exit 1"
    assert outcome(both) == f"0/2 saving saved {rest}"


@exhaustive
@pytest.mark.parametrize("mode", [">notes", ">>notes", ">notes.log"])
def test_open_log_does_not_keep_the_workers_of_a_failed_job(unchanged, mode):
    both = unchanged.running(STATIC, "shutdown_timeout=5s", f"exec 3{mode}; while sleep 0.1; do echo step >&3; done")
    both[1].process.terminate()
    assert outcome(both) == "0/2 exit 1; 1/2 exit 1"
    assert bool(both[0].said("finished writing")) == (mode == ">notes")
