"""When workers get a signal after an event on another node. Shell scripts stand for workers that raftkv cannot read."""

import os
import shlex
import signal
import subprocess
import sys
from types import SimpleNamespace

import psutil
import pytest

from raftkv.pb import rendezvous as pb
from raftkv.torch._launch.stop_events import LATER, NO_LIMIT, SOON, StopEvents
from tests.embed.leftovers import until
from tests.torch.adoption import C10D, STATIC, outcome
from tests.torch.agents import descendants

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
WAITS = """
import os, sys, time, torch, torch.distributed as dist
if os.environ["TORCHELASTIC_RESTART_COUNT"] != "0":
    sys.exit()
log = open(f"rank{os.environ['RANK']}.log", "w")
if sys.argv[1] == "init" and os.environ["RANK"] == "1":
    print("ready")
    time.sleep(999)
dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))
print("ready")
if dist.get_rank():
    time.sleep(999)
model(torch.ones(1)).backward() if sys.argv[1] == "backward" else dist.irecv(torch.ones(1), 1).wait()
"""
SENDS_ITS_SHARD = """
import os, time, torch, torch.distributed as dist
dist.init_process_group("gloo")
dist.barrier()
print("ready")
if dist.get_rank() == 0:
    while not os.path.exists("end"):
        time.sleep(0.1)
    dist.recv(torch.ones(1), 1)
    print("has saved")
dist.send(torch.ones(1), 0) if dist.get_rank() == 1 else time.sleep(999 * dist.get_rank())
"""
COUNTS_SIGNALS = """
import signal, time
received = []
signal.signal(signal.SIGUSR1, lambda *_: received.append(1))
print("ready")
while not received:
    time.sleep(0.01)
time.sleep(2)
print("signals:", len(received))
"""
WORLD = SimpleNamespace(number=2, token=7, world_size=3, restarts=1)


@pytest.mark.parametrize(
    ("restarts", "kind", "status", "expected"),
    [
        (2, "WORKER_FAILED", {}, SOON),
        (1, "WORKER_FAILED", {}, NO_LIMIT),
        (1, "WORKER_FAILED", {"ready": 1, "awaited": 2}, LATER),
        (0, "WORKER_FAILED", {"ready": 1, "awaited": 2}, NO_LIMIT),
        (None, "WORKER_FAILED", {"ready": 1, "awaited": 2}, NO_LIMIT),
        (2, "WORKER_FAILED", {"phase": pb.CLOSED, "outcome": pb.FAILED}, NO_LIMIT),
        (2, "DIED", {"ready": 1, "awaited": 1}, NO_LIMIT),
        (0, "DIED", {"ready": 2, "awaited": 1}, LATER),
        (0, "DIED", {"token": 7, "waiting": 1}, SOON),
        (2, "DIED", {"token": 8, "world_size": 1}, NO_LIMIT),
        (2, "DIED", {"token": 8, "world_size": 2}, LATER),
        (0, "GROWTH", {}, SOON),
        (None, "HANG", {}, SOON),
        (2, "CLOSED", {"phase": pb.CLOSED, "outcome": pb.FAILED}, (0, 0)),
        (2, "NODE_FAILED", {"phase": pb.CLOSED, "outcome": pb.FAILED, "exit_code": 78}, (0, 0)),
    ],
)
def test_working_workers_have_a_limit_only_where_torch_or_the_user_sets_one(restarts, kind, status, expected):
    events = StopEvents(restarts=restarts, has_standstill_timeout=False)
    assert events.limit(pb.JobStatus(rules=9, end={"kind": kind}, **status), WORLD) == expected


@pytest.mark.sampled(1)
@pytest.mark.parametrize("place", ["backward", "irecv", "init"])
def test_worker_that_waits_for_a_frozen_machine_is_stopped(unchanged, place):
    (unchanged.folder / "waits.py").write_text(WAITS)
    master, frozen = unchanged.both(STATIC, "restarts=1,ttl=5", program=f"waits.py {place}")
    frozen.until_said("ready")
    for pid in (frozen.pid, *descendants(frozen.pid)):
        os.kill(pid, signal.SIGSTOP)
    master.until_said("round 1 has ended")
    assert outcome([master, unchanged.start(STATIC, 1, "restarts=1,ttl=5", program=f"waits.py {place}")]) == "exit 0; exit 0"


@exhaustive
def test_worker_that_waits_for_a_living_rank_is_not_stopped(unchanged):
    (unchanged.folder / "sends.py").write_text(SENDS_ITS_SHARD)
    nodes = saver, sender, lost = [
        unchanged.start(f"{STATIC} --nnodes 3", rank, "restarts=1", program="sends.py") for rank in range(3)
    ]
    for each in nodes:
        each.until_said("ready")
    lost.kill()
    sender.until_said("waiting for a save on another node")
    assert not sender.ended_within(3)
    unchanged.touch("end")
    saver.until_said("has saved")


@exhaustive
@pytest.mark.parametrize("backend", ["adopted", "raftkv"])
@pytest.mark.parametrize("limit", ["", ",write_timeout=7"])
def test_worker_that_cannot_be_read_is_left_alone_until_write_timeout(unchanged, endpoints, backend, limit):
    form, adopt = STATIC, f"shutdown_timeout=1{limit}"
    if backend == "raftkv":
        form, adopt = (
            f"--nnodes 2 --rdzv-backend raftkv --rdzv-endpoint {endpoints} --rdzv-id job{{port}} --rdzv-conf {adopt}",
            "",
        )
    saver = unchanged.start(form, 0, adopt, "await end; note saved")
    failing = unchanged.start(form, 1, adopt, "exit 3")
    saver.until_said("cannot read whether local rank 0 is saving.*write_timeout")
    assert saver.ended_within(15) == bool(limit)
    unchanged.touch("end")
    assert (saver.wait(), failing.wait(), "saved" in saver.ran()) == (1, 1, not limit)


@exhaustive
@pytest.mark.parametrize(
    ("adopt", "count"),
    [("", 1), ("notice_signals=SIGUSR2", 1), ("notice_signals=SIGUSR2", 2)],
    ids=["torch", "one_node", "two_nodes"],
)
def test_signal_to_all_processes_reaches_a_worker_once(unchanged, adopt, count):
    (unchanged.folder / "counts.py").write_text(COUNTS_SIGNALS)
    nodes = [unchanged.start(f"{STATIC} --nnodes {count}", rank, adopt, program="counts.py") for rank in range(count)]
    for each in nodes:
        each.until_said("ready")
    for pid in [pid for each in nodes for pid in (*descendants(each.pid), each.pid)]:
        os.kill(pid, signal.SIGUSR1)
    until(lambda: all(each.said("signals: ") for each in nodes), timeout_s=20)
    assert [each.said(r"signals: (\d+)") for each in nodes] == [["1"]] * count


@exhaustive
@pytest.mark.parametrize(
    ("adopt", "program", "receivers"),
    [
        ("1", "", "agent"),
        ("preload=ftplib", "-m raftkv.preloaded", "agent"),
        ("1", "", "children"),
        ("preload=ftplib", "-m raftkv.preloaded", "children"),
    ],
)
def test_signal_to_some_processes_reaches_a_worker_once(unchanged, adopt, program, receivers):
    (unchanged.folder / "counts.py").write_text(COUNTS_SIGNALS)
    node = unchanged.start("--standalone", 0, adopt, program=f"{program} counts.py")
    node.until_said("ready")
    for each in [node] if receivers == "agent" else psutil.Process(node.pid).children():
        each.send_signal(signal.SIGUSR1)
    assert node.until_said(r"signals: (\d+)") == "1"


@exhaustive
@pytest.mark.parametrize("outcome_of_close", [pb.CANCELED, pb.FAILED])
def test_close_stops_the_workers_of_an_adopted_job(unchanged, outcome_of_close):
    both = unchanged.running(STATIC)
    command = shlex.split(both[0].until_said("Inspect it with: raftkv (.*) job show"))
    flags = ["--failed"] * (outcome_of_close == pb.FAILED)
    subprocess.run([sys.executable, "-m", "raftkv_cli.main", *command, "job", "close", both[0].job(), *flags], check=True)
    assert outcome(both) == "0/2 exit 1; 1/2 exit 1"


@exhaustive
def test_requested_timeout_restarts_a_hung_worker_that_keeps_writing(unchanged):
    (unchanged.folder / "hangs.py").write_text(HANGS_AND_WRITES)
    both = unchanged.both(STATIC, "restarts=1,standstill_timeout=4", program="hangs.py")
    both[1].until_said("get no signal")
    assert outcome(both) == "exit 0; exit 0"


@exhaustive
def test_silent_member_does_not_end_a_save_of_several_files(unchanged):
    save = "until [ -e end ]; do i=$((i+1)); sleep 0.7 3>part$i.pt; sleep 1; done; note saved"
    both = unchanged.running(STATIC, "restarts=1,disconnect_grace=1m", SAVES_OR_FAILS.replace(LONG_SAVE, save))
    unchanged.touch("fail")
    both[0].until_said("get no signal")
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
def test_write_timeout_limits_the_wait(unchanged):
    both = unchanged.running(STATIC, "restarts=1,write_timeout=0", SAVES_OR_FAILS)
    both[0].until_ran(2)
    unchanged.touch("fail")
    assert outcome(both) == "0/2 saving 0/2 exit 0; 1/2 1/2 exit 0"


@exhaustive
@pytest.mark.timeout(300)
def test_failure_of_a_sibling_limits_the_wait(unchanged):
    writer, lost = unchanged.running(f"{STATIC} --nproc-per-node 2", work=SAVES_OR_FAILS.removeprefix("once || exit 0;"))
    writer.until_ran(3)
    lost.process.kill()
    writer.until_said("get no signal")
    unchanged.touch("fail")
    assert writer.process.wait(120) == 1


@exhaustive
@pytest.mark.parametrize("event", ["third_agent", "third_worker", "master"])
def test_master_that_has_finished_stays_for_a_save_which_its_end_would_limit(unchanged, event):
    form, works = C10D.replace("nnodes 2", "nnodes 3"), ("await finish", LONG_SAVE, "await fail; exit 1")
    master, saver, third = (unchanged.start(form, rank, work=work) for rank, work in enumerate(works))
    saver.until_ran(2)
    master.until_ran()
    third.until_ran()
    unchanged.touch("fail") if event == "third_worker" else (master if event == "master" else third).process.terminate()
    if event != "master":
        third.wait()
        unchanged.touch("finish")
        assert not master.ended_within(45), "as at torch's exit barrier"
        unchanged.touch("end")
    assert (master.wait(), saver.wait(), "saved" in saver.ran()) == (1, 1, event != "master")


@exhaustive
@pytest.mark.parametrize("output", ["out.bin", "/dev/null"])
def test_elastic_world_starts_no_worker_beside_a_handler_of_sigterm(unchanged, output):
    save = f"exec 3>{output}; trap 'note saving; await end; exit' TERM; note ready; await never"
    work = f"once || {{ await end; exit; }}; if [ $RANK = 0 ]; then {save}; else await fail; exit 1; fi"
    both = unchanged.running(C10D.replace("nnodes 2", "nnodes 1:2"), "restarts=1,last_call_timeout=15s,write_timeout=1s", work)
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
@pytest.mark.timeout(300)
def test_worker_that_keeps_writing_does_not_lock_out_a_replacement_under_c10d(unchanged):
    work, adopt = f"once || exit 0; if [ $RANK = 0 ]; then {LONG_SAVE}; else await never; fi", "restarts=1,join_timeout=40s"
    writer, lost = unchanged.running(C10D, adopt, work)
    writer.until_ran(2)
    lost.kill()
    writer.until_said("get no signal")
    replacement = unchanged.start(C10D, 1, adopt)
    replacement.process.wait(150)
    assert outcome([writer, replacement]) == "0/2 saving 0/2 exit 0; 1/2 exit 0"


@exhaustive
def test_sigterm_ends_the_wait_for_a_file(unchanged):
    writer, lost = unchanged.running(STATIC, work=f"if [ $RANK = 0 ]; then {LONG_SAVE}; else await never; fi")
    writer.until_ran(2)
    lost.process.kill()
    writer.until_said("get no signal")
    writer.process.terminate()
    assert outcome([writer]) == "0/2 saving exit 1"
