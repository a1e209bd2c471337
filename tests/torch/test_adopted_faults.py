"""How an adopted launch starts and ends when something goes wrong."""

import os
import shlex
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.embed.process import RAFTKV
from tests.torch.adoption import C10D, STATIC, outcome
from tests.torch.agents import TORCHRUN, descendants
from tests.torch.recipes import write_stoppable_program

exhaustive = pytest.mark.exhaustive
both_backends = pytest.mark.parametrize("form", [STATIC, C10D], ids=["static", "c10d"])
SUCCESS = "0/2 exit 0; 1/2 exit 0"
SECRET = {"RAFTKV_EMBED_SECRET": "sixteen letters!"}
WITH_STEPS = """
import os, torch
from raftkv.torch import checkpoint
for step in checkpoint.steps({"model": torch.nn.Linear(1, 1)}, "saves", total=int(os.environ["STEPS"]), every=1, generators=True):
    print(f"trained {step}.")
"""
OWN_CLIENT = """
import os, sys
from raftkv.client import BlockingClient
assert repr(BlockingClient()) == "<BlockingClient 127.0.0.1:2379>"
os.environ.setdefault("RAFTKV_ENDPOINTS", sys.argv[1])
with BlockingClient() as client:
    job = client.job()
    job.announce(7, "/saves/7")
    client.put(job.place.job, str(client.job().latest().step))
"""
WITH_CHILD = f"""{WITH_STEPS}
import subprocess, sys
child = {WITH_STEPS.replace("trained", "probed")!r}.replace("saves", f"probes{{os.getpid()}}")
subprocess.run([sys.executable, "-c", child], check=True)
if not os.path.exists("failed"):
    os.mkdir("failed")
    sys.exit(1)
"""
HANGS = """
import signal, torch.distributed as dist
dist.init_process_group("gloo")
dist.barrier()
signal.pause() if dist.get_rank() else dist.barrier()
"""
TWICE = """
import os, sys
from torch.distributed import run
before = {name: value for name, value in os.environ.items() if name.startswith("RAFTKV_")}
for _ in range(2):
    run.main(sys.argv[1:])
    assert before == {name: value for name, value in os.environ.items() if name.startswith("RAFTKV_")}
"""


def inspection(node):
    return [*RAFTKV, *shlex.split(node.until_said("Inspect it with: raftkv (.*)"))]


def test_c10d_launch_keeps_its_ranks_and_fails_without_its_master(unchanged):
    master, other = unchanged.running(C10D)
    master.process.kill()
    assert outcome([master, other]) == "0/2 exit -9; 1/2 exit 1"
    assert other.said("has lost its master")
    unchanged.check_clean()


@exhaustive
@both_backends
@pytest.mark.parametrize("sent", [signal.SIGTERM, signal.SIGKILL], ids=lambda each: each.name)
@pytest.mark.parametrize("victims", [(0,), (1,), (0, 1)], ids=str)
def test_without_restarts_a_lost_agent_fails_all_and_no_worker_starts_twice(unchanged, form, sent, victims):
    both = unchanged.running(form, "write_timeout=3")
    for each in victims:
        both[each].send_signal(sent)
    codes = [-9 if each in victims and sent == signal.SIGKILL else 1 for each in range(2)]
    assert outcome(both) == f"0/2 exit {codes[0]}; 1/2 exit {codes[1]}"
    assert not any(each.said("first cause: \\S+ failed") for each in both)
    unchanged.check_clean()


@exhaustive
@both_backends
def test_with_restarts_a_lost_agent_is_replaced_but_the_master_is_not(unchanged, form):
    master, other = unchanged.running(form, adopt := "restarts=3,write_timeout=0")
    for number in (2, 3):
        other.kill()
        other = unchanged.start(form, 1, adopt, "await end")
        master.until_ran(number)
        other.until_ran()
    master.process.terminate()
    assert outcome([master, other]) == "0/2 0/2 0/2 exit 1; 1/2 exit 1"


@exhaustive
def test_finished_node_fails_with_the_master_that_it_waits_for(unchanged):
    master, other = unchanged.running(STATIC, "finish_timeout=0", "[ $RANK = 1 ] || await end")
    assert not other.ended_within(3)
    master.kill()
    assert outcome([other]) == "1/2 exit 1"


@exhaustive
@pytest.mark.parametrize("paused", ["an agent", "the master's agent", "the master's machine"])
def test_pause_of_20_seconds_ends_nothing(unchanged, paused):
    both = unchanged.running(STATIC)
    pids = [both[paused == "an agent"].pid, *(unchanged.members() if "machine" in paused else ())]
    for sent, seconds in ((signal.SIGSTOP, 20), (signal.SIGCONT, 5)):
        for pid in pids:
            os.kill(pid, sent)
        assert not both[1].ended_within(seconds)
    unchanged.touch("end")
    assert outcome(both) == SUCCESS


@exhaustive
def test_member_ignores_a_schedulers_signal_and_returns_after_a_kill(unchanged):
    both = unchanged.running(STATIC)
    (member,) = unchanged.members()
    os.kill(member, signal.SIGTERM)
    subprocess.run(inspection(both[0]), check=True)
    assert unchanged.members() == [member]
    os.kill(member, signal.SIGKILL)
    unchanged.touch("end")
    assert outcome(both) == SUCCESS


@exhaustive
@pytest.mark.parametrize(("code", "expected"), [(0, SUCCESS), (3, "0/2 exit 1; 1/2 exit 1")], ids=["success", "failure"])
def test_job_keeps_its_outcome_without_its_member(unchanged, code, expected):
    both = unchanged.running(C10D, "finish_timeout=20", f"await end; exit $((RANK * {code}))")
    next(unchanged.folder.glob("raftkv-embed-*")).rename(unchanged.folder / "lost")  # a removal would race with its writes
    os.kill(*unchanged.members(), signal.SIGKILL)
    unchanged.touch("end")
    assert outcome(both) == expected


@exhaustive
@pytest.mark.parametrize("failing", [0, 1])
def test_final_save_outlasts_the_failure_of_another_node(unchanged, failing):
    work = f"await fail; [ $RANK = {failing} ] && exit 3; await end; note saved"
    both = unchanged.running(STATIC, "standstill_timeout=1h", work, TORCH_ELASTIC_SHUTDOWN_TIMEOUT="1")
    unchanged.touch("fail")
    assert both[failing].wait() == 1
    assert not both[1 - failing].ended_within(5)
    if failing:
        next_launch = unchanged.start(f"{STATIC} --rdzv_conf timeout=3", 1)
        assert (outcome([next_launch]), next_launch.said("adopted this")) == ("exit 1", [])
    unchanged.touch("end")
    assert outcome([both[1 - failing]]) == f"{1 - failing}/2 saved exit 1"
    assert all(each.said(f"first cause.*rank {failing} .*exit code 3") for each in both)


@exhaustive
@pytest.mark.parametrize("notice", ["signal", "command"])
def test_planned_stop_saves_and_is_no_success(unchanged, notice):
    write_stoppable_program(unchanged.folder)
    both = unchanged.both(STATIC, program="train.py")
    for each in both:
        each.until_said("begins")
    subprocess.run(inspection(both[0]), check=True)
    if notice == "command":
        subprocess.run([word.replace("show", "preempt") for word in inspection(both[0])], check=True)
    for each in both if notice == "signal" else ():
        each.process.terminate()
    assert [(each.wait(), len(each.said("saved step")), len(each.said("begins"))) for each in both] == [(1, 1, 1)] * 2


@exhaustive
@both_backends
def test_launch_after_a_kill_of_everything_is_a_new_job(unchanged, form):
    first = unchanged.running(form)
    for each in first:
        for pid in [each.pid, *descendants(each.pid)]:
            subprocess.run(["kill", "-STOP", str(pid)], check=False)
        each.kill()
    assert list(unchanged.folder.glob("raftkv-embed-*/*"))
    second = unchanged.both(form, program="--no-python ./train --lr 2")
    assert outcome(second) == SUCCESS
    assert first[0].job() != second[0].job() == second[1].job()
    unchanged.check_clean()


@exhaustive
def test_jobs_at_neighbouring_ports_both_run(unchanged):
    first = unchanged.running(STATIC)
    unchanged.port += 1
    second = unchanged.running(STATIC)
    assert len(unchanged.members()) == 2
    unchanged.touch("end")
    assert outcome(first) == outcome(second) == SUCCESS


@exhaustive
def test_second_job_at_the_same_c10d_port_runs_as_before(unchanged):
    form = "--rdzv_backend c10d --rdzv_endpoint localhost:{port} --rdzv_id job{rank}"
    first = unchanged.start(form, 0, work="await end")
    first.until_ran()
    second = unchanged.start(form, 1)
    assert outcome([second]) == "0/1 exit 0"
    assert second.said("declined.*another job")
    unchanged.touch("end")
    assert outcome([first]) == "0/1 exit 0"


@exhaustive
@both_backends
@pytest.mark.parametrize("without", [0, 1])
def test_launch_runs_as_before_if_one_node_lacks_the_variable(unchanged, form, without):
    both = [unchanged.start(form, rank, "" if rank == without else "1", 'note "$RAFTKV_ADOPT$RAFTKV_JOB"') for rank in range(2)]
    assert outcome(both) == SUCCESS
    assert len(both[1 - without].said("declined.*RAFTKV_ADOPT or the package raftkv may be missing")) == 1


@exhaustive
@both_backends
@pytest.mark.parametrize("obstacle", ["port", "another secret", "one secret", "another home"])
def test_launch_runs_as_before_if_a_node_cannot_use_the_member(unchanged, form, obstacle):
    port = unchanged.ports.take()
    secrets = {"port": [{}, {}], "another secret": [SECRET, dict.fromkeys(SECRET, 16 * "x")], "one secret": [SECRET, {}]}
    secrets["another home"] = [{}, {"XDG_CONFIG_HOME": str(unchanged.folder / "home")}]
    with socket.create_server(("127.0.0.1", port if obstacle == "port" else 0)):
        both = [unchanged.start(form, rank, f"port={port}", **secrets[obstacle][rank]) for rank in range(2)]
        assert outcome(both) == SUCCESS
    cause = {"one secret": "SECRET", "another home": "another secret.*`scp "}.get(obstacle, port)
    assert all(each.said(f"declined.*{cause}") for each in both)
    unchanged.check_clean()


@exhaustive
def test_secret_protects_a_master_that_the_nodes_spell_differently(unchanged):
    both = unchanged.running(STATIC.replace("127.0.0.1", "{address}"), **SECRET)
    for each in both:
        assert each.job() in subprocess.check_output(inspection(each), text=True)
        assert not each.said("WARNING")
    stranger = [word for word in inspection(both[0]) if not word.startswith(("--cert", "--key"))]
    assert subprocess.run(stranger, check=False).returncode
    unchanged.touch("end")
    assert outcome(both) == SUCCESS
    unchanged.check_clean()


@exhaustive
def test_member_of_one_node_binds_only_loopback(unchanged):
    node = unchanged.start("--standalone", 0, work="await end")
    node.until_ran()
    port = int(node.until_said(r"--endpoints=127.0.0.1:(\d+)"))
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", port))
    assert len(node.said("raftkv: ")) == 1
    assert not node.said("WARNING")


@exhaustive
def test_elastic_launch_grows_and_shrinks(unchanged):
    form, adopt = C10D.replace("--nnodes 2", "--nnodes 1:2"), "restarts=1,last_call_timeout=0.1,write_timeout=0"
    master = unchanged.start(form, 0, adopt, "await end; note $TORCHELASTIC_RESTART_COUNT")
    master.until_ran()
    assert outcome([unchanged.start(form, 1, "")]) == "exit 1", "an agent of c10d forms no second world"
    other = unchanged.start(form, 1, adopt, "await end")
    master.until_ran(2)
    other.kill()
    master.until_ran(3)
    unchanged.touch("end")
    assert outcome([master]) == "0/1 0/2 0/1 2 exit 0"


@exhaustive
def test_elastic_launch_keeps_a_node_beyond_its_minimum_that_cannot_adopt(unchanged):
    form = C10D.replace("--nnodes 2", "--nnodes 1:2 --max-restarts 1")
    master = unchanged.start(form, 0)
    master.until_said("waiting for 1 of 2 nodes")
    assert outcome([master, unchanged.start(form, 1, **SECRET)]) == SUCCESS


@exhaustive
def test_all_nodes_see_one_restart_count_and_each_keeps_its_own_limit(unchanged):
    work = "n=$TORCHELASTIC_RESTART_COUNT; note $n; touch $n.$RANK; await $n.0; await $n.1; [ $n != $RANK ]"
    assert outcome(unchanged.both(STATIC, "restarts=1", work)) == "0/2 0 0/2 1 0/2 2 exit 0; 1/2 0 1/2 1 1/2 2 exit 0"


@exhaustive
def test_second_launch_with_the_same_id_does_not_share_the_success_of_the_first(unchanged):
    form = "--rdzv_backend c10d --rdzv_endpoint localhost:{port}"
    first = unchanged.start(form, 0, work="await end")
    first.until_ran()
    second = unchanged.start(form, 1)
    second.until_said("is a spare")
    unchanged.touch("end")
    assert outcome([first, second]) == "0/1 exit 0; exit 1"


@exhaustive
def test_requested_timeout_also_ends_the_node_that_hangs(unchanged):
    Path(unchanged.folder, "hangs.py").write_text(HANGS)
    both = unchanged.both(
        STATIC, "standstill_after=2,standstill_timeout=4", program="hangs.py", TORCH_ELASTIC_SHUTDOWN_TIMEOUT="1"
    )
    both[0].until_said("has waited for standstill_timeout")
    assert outcome(both) == "exit 1; exit 1"


@exhaustive
@pytest.mark.parametrize("secret", [{}, SECRET], ids=["default", "secret"])
def test_own_client_of_a_script_keeps_its_cluster_and_only_its_job_is_on_the_member(unchanged, endpoints, secret):
    Path(unchanged.folder, "own.py").write_text(OWN_CLIENT)
    node = unchanged.start("--standalone", 0, program=f"own.py {endpoints}", **secret)
    assert node.wait() == 0
    with BlockingClient(endpoints) as client:
        assert client.get(node.job()).value == b"7"
        assert node.job() not in [each.job for each in client.jobs()]


@exhaustive
@pytest.mark.timeout(600)
def test_launch_by_a_worker_keeps_its_own_cluster(unchanged, endpoints):
    Path(unchanged.folder, "steps.py").write_text(WITH_STEPS)
    job = unchanged.folder.name
    inner = f"{shlex.join(TORCHRUN)} --rdzv-backend raftkv --rdzv-endpoint {endpoints} --rdzv-id {job} steps.py"
    assert unchanged.start("--standalone", 0, f"job={job}", inner, STEPS="2").process.wait(500) == 0
    with BlockingClient(endpoints) as client:
        assert client.rendezvous(job).latest().step == 2


@exhaustive
@pytest.mark.timeout(600)
@pytest.mark.parametrize("program", ["steps.py", "-m raftkv.preloaded steps.py"])
def test_worker_resumes_but_a_program_that_it_starts_is_outside_the_job(unchanged, program):
    Path(unchanged.folder, "steps.py").write_text(WITH_CHILD)
    adopt = "restarts=1" + ",preload=torch" * ("preloaded" in program)
    node = unchanged.start("--standalone", 0, adopt, program=program, STEPS="2")
    assert node.process.wait(500) == 0
    assert [len(node.said(each)) for each in (r"trained \d", r"probed \d", "no worker of the adopted job")] == [2, 4, 2]
    assert not node.said("job local belongs to this launch")


@exhaustive
@pytest.mark.timeout(600)
def test_all_ranks_behind_a_wrapper_are_outside_the_job(unchanged):
    Path(unchanged.folder, "python_prof.sh").symlink_to("train")
    Path(unchanged.folder, "steps.py").write_text(f"import torch; torch.distributed.init_process_group('gloo'){WITH_STEPS}")
    work = f"exec $([ $RANK = 0 ] && echo timeout 500) {TORCHRUN[0]} steps.py"
    node = unchanged.start("--standalone --nproc-per-node 2", 0, work=work, program="--no-python ./python_prof.sh", STEPS="2")
    assert node.process.wait(500) == 0
    assert len(node.said(r"trained \d")) == 4
    assert len(node.said("no worker of the adopted job")) == 1, "only rank 0 logs"


@exhaustive
def test_launch_runs_as_before_if_only_one_node_has_a_wrapper(unchanged):
    unchanged.touch("empty.py")
    both = [unchanged.start(STATIC, 0), unchanged.start(STATIC, 1, program="empty.py")]
    assert outcome(both) == "0/2 exit 0; exit 0"
    assert all(each.said("declined.*--no-python") for each in both)


@exhaustive
@pytest.mark.parametrize("saver", [0, 1])
def test_save_after_sigterm_gets_no_second_signal_if_another_node_had_its_own_first(unchanged, saver):
    work = f"[ $RANK = {saver} ] && trap 'trap - TERM; note saving; await end; note saved; exit' TERM; note ready; await end"
    both = unchanged.both(STATIC, "write_timeout=0", work)
    for each in both:
        each.until_ran(2)
    both[1 - saver].process.terminate()
    both[saver].until_ran(3)
    both[saver].process.terminate()
    assert not both[saver].ended_within(2)
    unchanged.touch("end")
    assert outcome([both[saver]]) == f"{saver}/2 ready saving saved exit 1"


@exhaustive
def test_only_a_repeated_ctrl_c_reaches_a_worker_that_is_already_being_stopped(unchanged):
    work = "[ $RANK = 0 ] && trap 'note stopping' TERM; note ready; await end"
    both = master, other = unchanged.both(STATIC, "shutdown_timeout=1h,write_timeout=0", work)
    for each in both:
        each.until_ran(2)
    other.process.terminate()
    master.until_ran(3)
    master.send_signal(signal.SIGINT)
    master.until_said("Repeat the signal")
    assert not master.ended_within(1)
    master.send_signal(signal.SIGINT)
    assert master.wait() == 1


@exhaustive
def test_worker_that_survives_sigterm_gets_it_once_and_is_killed(unchanged):
    work = "[ $RANK = 0 ] && trap 'note stopping' TERM; note ready; await end"
    both = master, other = unchanged.both(STATIC, "shutdown_timeout=3,write_timeout=0", work)
    for each in both:
        each.until_ran(2)
    other.process.terminate()
    master.until_ran(3)
    master.process.terminate()
    assert outcome([master]) == "0/2 ready stopping exit 1"


@exhaustive
def test_sigterm_during_a_restart_gives_a_save_the_shutdown_timeout(unchanged):
    work = "[ $RANK = 1 ] && await ready && exit 1; trap 'trap - TERM; note saving; await end; note saved; exit' TERM; touch ready; await end"
    master, _ = unchanged.both(STATIC, "restarts=1,shutdown_timeout=1h,write_timeout=0", work)
    master.until_ran(2)
    master.process.terminate()
    assert not master.ended_within(35)
    unchanged.touch("end")
    assert outcome([master]) == "0/2 saving saved exit 1"


@exhaustive
def test_static_timeout_limits_a_wait_that_names_possible_causes(unchanged):
    node = unchanged.start(f"{STATIC} --rdzv_conf timeout=11", 0)
    assert outcome([node]) == "exit 1"
    assert len(node.said("waiting for 1 of 2 nodes.*RAFTKV_ADOPT or the package raftkv may be missing")) >= 2


@exhaustive
@pytest.mark.parametrize("variables", [{}, {"RAFTKV_USER": "ann"}], ids=["adopted", "declined"])
def test_program_launches_twice(unchanged, variables):
    node = unchanged.start("--master_port {port}", 0, launcher=("-c", TWICE), **variables)
    assert outcome([node]) == "0/1 0/1 exit 0"
    assert len(node.said("raftkv: declined" if variables else "raftkv: adopted")) == 2


@exhaustive
@pytest.mark.timeout(600)
def test_next_launch_resumes_only_on_request(unchanged):
    Path(unchanged.folder, "steps.py").write_text(WITH_STEPS)

    def launch(steps, **variables):
        node = unchanged.start("--standalone", 0, program="steps.py", STEPS=str(steps), **variables)
        code = node.process.wait(200)
        assert bool(node.said("only with RAFTKV_RESUME_FROM=.*job=NAME")) == (not variables)
        return code, len(node.said(r"trained \d"))

    assert launch(2) == (0, 2)
    assert launch(3) == (1, 0)
    assert launch(3, RAFTKV_RESUME_FROM="latest") == (0, 1)
    unchanged.check_clean()
