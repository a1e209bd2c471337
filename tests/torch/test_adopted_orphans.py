"""The workers of a killed agent finish their save, as under torch, and no later round runs beside them."""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from raftkv.client.jobs.attempts import process_identity
from raftkv.client.jobs.stops.reaper import WorkerProcesses, Workers
from tests.embed.leftovers import until
from tests.torch.adoption import C10D, STATIC, outcome

exhaustive = pytest.mark.exhaustive
LEAVES_A_CHILD = "sleep 999 >/dev/null 2>&1 & await end"
SAVES = """
import os, signal, sys, time
signal.signal(signal.SIGINT, signal.SIG_IGN)
if os.environ["TORCHELASTIC_RESTART_COUNT"] != "0":
    print("restarted; saved:", os.path.exists("saved"))
else:
    print("worker", os.getpid())
    if os.environ["WORK"] == "save":
        with open("last.pt", "wb", 0) as file:
            while not os.path.exists("end"):
                file.write(bytes(4000))
                time.sleep(0.1)
        open("saved", "w").close()
    import torch.distributed as dist
    dist.init_process_group("gloo", "file://" + os.path.abspath(str(os.getpid())), rank=0, world_size=2)
"""
GATHERS = """
import os, sys, time, torch, torch.distributed as dist
dist.init_process_group("gloo")
print("worker", os.getpid())
with open("last.pt" if os.environ["RANK"] == sys.argv[1] else os.devnull, "wb", 0) as file:
    ends = torch.zeros(1)
    while not ends:
        dist.all_reduce(ends := torch.tensor([float(os.path.exists("end"))]))
        file.write(bytes(4000))
        time.sleep(0.1)
print("has saved")
dist.destroy_process_group()
"""
STALLS = """
import os, torch, torch.distributed as dist
if os.environ["TORCHELASTIC_RESTART_COUNT"] == "0":
    dist.init_process_group("gloo")
    print("worker", os.getpid())
    dist.recv(torch.ones(1), 1 - dist.get_rank())
"""
PLAIN = ("restarts=1", "saves.py")
FORKED = ("restarts=1,preload=ftplib", "-m raftkv.preloaded saves.py")


@pytest.fixture
def nodes(unchanged):
    (unchanged.folder / "saves.py").write_text(SAVES)
    return unchanged


def worker_of(node):
    return int(node.until_said(r"worker (\d+)\n"))


def is_alive(pid):
    return Path(f"/proc/{pid}/cwd").exists()


def reapers(node):
    found, job = [], node.job().encode()
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if job in file.read_bytes().partition(b"raftkv.client.jobs.stops.reaper")[2]:
                found.append(int(file.parent.name))
    return found


def test_neither_a_zombie_nor_another_process_with_the_same_id_is_an_orphan():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as worker:
        identities = process_identity(Path(f"/proc/{worker.pid}")), f"{worker.pid}/1"
        own, other = (WorkerProcesses(Workers(1, [(worker.pid, each)], 30, "")) for each in identities)
        assert (own.running(), other.running()) == ({0: worker.pid}, {})
        worker.kill()
        os.waitid(os.P_PID, worker.pid, os.WEXITED | os.WNOWAIT)
        assert not own.running()


@exhaustive
@pytest.mark.parametrize(("adopt", "program"), [("1", "saves.py"), PLAIN, FORKED])
def test_orphan_of_the_master_finishes_its_save(nodes, adopt, program):
    node = nodes.start("--standalone", 0, adopt, "save", program=program)
    worker = worker_of(node)
    node.process.kill()
    nodes.check_clean()
    nodes.touch("end")
    until((nodes.folder / "saved").exists, timeout_s=20)
    assert is_alive(worker)


@exhaustive
@pytest.mark.parametrize(
    ("form", "adopt", "program", "variables"),
    [
        (STATIC, *PLAIN, {}),
        (STATIC, *FORKED, {}),
        (C10D, *PLAIN, {"RAFTKV_EMBED_SECRET": "0123456789abcdef" * 4}),
        (STATIC, "restarts=1", "--run-path saves.py", {}),
        (STATIC, "restarts=1", "--start-method fork --run-path saves.py", {}),
    ],
    ids=["static", "forked", "c10d_with_secret", "function", "forked_function"],
)
@pytest.mark.timeout(300)
def test_replacement_starts_after_the_save_and_the_end_of_an_orphan(nodes, form, adopt, program, variables):
    def start(rank, work=""):
        return nodes.start(form, rank, adopt, work, program=program, **variables)

    master, lost = start(0), start(1, "save")
    orphan, peer = worker_of(lost), worker_of(master)
    lost.process.kill()
    master.until_said("get no signal")
    os.kill(peer, signal.SIGKILL)
    replacement = start(1)
    replacement.until_said("waiting for the workers of another node")
    until(lambda: lost.said("get no signal, because a worker is writing"), timeout_s=60)
    nodes.touch("end")
    if "--run-path" in program:
        until(lambda: lost.said("cannot read"), timeout_s=60)
        os.kill(orphan, signal.SIGKILL)
    assert [each.until_said(r"saved: (\w+)") for each in (master, replacement)] == ["True", "True"]
    assert not is_alive(orphan)
    assert outcome([master, replacement]) == "exit 0; exit 0"
    until(lambda: not reapers(master), timeout_s=20)


@exhaustive
def test_write_timeout_limits_the_wait_for_an_orphan(nodes):
    adopt = "restarts=1,write_timeout=0,last_call_timeout=15s"
    master, lost = nodes.both(f"{C10D} --nnodes 1:2", adopt, "save", program="saves.py")
    orphan = worker_of(lost)
    lost.process.kill()
    assert (master.wait(), is_alive(orphan)) == (0, False)


@exhaustive
def test_orphan_lives_on_and_does_not_delay_the_failure_of_a_job_that_cannot_restart(nodes):
    master, lost = nodes.both(STATIC, "restarts=1,join_timeout=20s,write_timeout=0", program="saves.py")
    orphan = worker_of(lost)
    assert len(reapers(master)) == 2
    lost.process.kill()
    assert (master.wait(), is_alive(orphan)) == (1, True)
    os.kill(orphan, signal.SIGKILL)
    until(lambda: not reapers(master), timeout_s=20)


@exhaustive
def test_killed_reaper_ends_no_worker_and_is_replaced_in_the_next_round(nodes):
    both = nodes.running(STATIC, "restarts=1", "once || { await end; exit; }; await fail; note failing; exit 1")
    for reaper in reapers(both[0]):
        os.kill(reaper, signal.SIGKILL)
    until(lambda: not reapers(both[0]))
    nodes.touch("fail")
    until(lambda: reapers(both[0]), timeout_s=60)
    nodes.touch("end")
    assert outcome(both) == "0/2 failing 0/2 exit 0; 1/2 failing 1/2 exit 0"


@exhaustive
@pytest.mark.parametrize(
    ("adopt", "count", "saver", "lost"), [("1", 2, 1, 1), ("restarts=1", 3, 0, 2), ("restarts=1", 2, 0, 0), ("1", 3, 1, 0)]
)
@pytest.mark.timeout(300)
def test_save_keeps_the_peers_that_it_needs(nodes, adopt, count, saver, lost):
    (nodes.folder / "gathers.py").write_text(GATHERS)
    agents = [nodes.start(f"{STATIC} --nnodes {count}", rank, adopt, program=f"gathers.py {saver}") for rank in range(count)]
    for each in agents:
        worker_of(each)
    agents[lost].process.kill()
    assert not agents[lost - 1].ended_within(20)
    paused = [*nodes.members(), *([] if saver == lost else [agents[saver].pid])]
    for pid in paused:
        os.kill(pid, signal.SIGSTOP)
    assert not agents[lost - 1].ended_within(15)
    for pid in paused:
        os.kill(pid, signal.SIGCONT)
    nodes.touch("end")
    until(lambda: agents[saver].said("has saved"), timeout_s=20)
    if adopt == "1":
        assert agents[lost - 1].wait() == 1


@exhaustive
@pytest.mark.timeout(300)
def test_save_of_an_orphan_keeps_its_peer_through_a_suspension_of_the_job(nodes):
    (nodes.folder / "gathers.py").write_text(GATHERS)
    master, lost = nodes.both(STATIC, program="gathers.py 1")
    others = [worker_of(master), worker_of(lost), *reapers(master), *nodes.members()]
    lost.process.kill()
    master.until_said("get no signal")
    for pid in (master.pid, *others):
        os.kill(pid, signal.SIGSTOP)
    assert not master.ended_within(10)
    os.kill(master.pid, signal.SIGCONT)
    assert not master.ended_within(1)
    for pid in others:
        os.kill(pid, signal.SIGCONT)
    assert not master.ended_within(6)
    nodes.touch("end")
    until(lambda: lost.said("has saved"), timeout_s=20)


@exhaustive
def test_reaper_does_not_hold_up_the_next_launch_at_its_port(nodes):
    adopt = f"restarts=1,job=job{nodes.port},port={nodes.port + 1}"
    first = nodes.both(STATIC, adopt, program="saves.py")
    orphan = worker_of(first[1])
    old = reapers(first[0])
    for each in first:
        each.process.kill()
    nodes.check_clean()
    second = nodes.running(STATIC, adopt, "once || exit 0; await fail; exit 1")
    until(lambda: not any(map(is_alive, old)), timeout_s=60)
    nodes.touch("fail")
    assert (outcome(second), is_alive(orphan)) == ("0/2 0/2 exit 0; 1/2 1/2 exit 0", True)


@exhaustive
@pytest.mark.parametrize("adopt", ["", "1"], ids=["torch", "adopted"])
def test_output_of_killed_agents_ends_with_their_workers_although_those_leave_a_child(nodes, adopt):
    both = nodes.running(STATIC, adopt, LEAVES_A_CHILD)
    for each in both:
        each.process.kill()
    nodes.touch("end")

    def writers():
        found = set()
        for link in Path("/proc").glob("[0-9]*/fd/[12]"):
            with suppress(OSError):
                found.add(link.readlink())
        return found & {each.log for each in both}

    until(lambda: not writers(), timeout_s=30)


@exhaustive
def test_write_timeout_restarts_a_job_whose_orphans_and_other_workers_all_wait(unchanged):
    (unchanged.folder / "stalls.py").write_text(STALLS)
    master, killed = unchanged.both(STATIC, adopt := "restarts=1,write_timeout=3", program="stalls.py")
    orphan = worker_of(killed)
    killed.process.kill()
    assert outcome([master, unchanged.start(STATIC, 1, adopt, program="stalls.py")]) == "exit 0; exit 0"
    assert not is_alive(orphan)
