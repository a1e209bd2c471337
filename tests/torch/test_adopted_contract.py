"""The same launch under torch's own backend and adopted: beside another launch, in a shell loop, and on unusual machines."""

import asyncio
import os
import signal

import pytest

from raftkv.testing.ports import Ports
from raftkv.torch._adopt.master import master_ended
from tests.harness.namespaces import needs_namespaces, with_hosts
from tests.torch.adoption import C10D, STATIC, outcome
from tests.torch.agents import CLOCK, TORCHRUN

exhaustive = pytest.mark.exhaustive
paired = pytest.mark.parametrize("adopt", [pytest.param("", marks=exhaustive, id="torch"), pytest.param("1", id="adopted")])
both_backends = pytest.mark.parametrize("form", [STATIC, C10D], ids=["static", "c10d"])
SUCCESS = "0/2 exit 0; 1/2 exit 0"
RESTARTING = f"{STATIC} --max_restarts 1"
OTHER_PROGRAM = "--no-python ./train --lr 2"
ONE_FAILS_AND_MASTER_SAVES = "[ $RANK = 1 ] && exit 3; await end"


def behind(*wrapper):
    """A launcher that runs torchrun as the last arguments of a command."""
    return ("-c", "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])", *wrapper, *TORCHRUN)


def without_localhost(folder):
    (folder / "hosts").write_text(f"127.0.0.1 {os.uname().nodename}\n")
    return behind(*with_hosts(folder / "hosts"))


# --- a second launch at the same port


@exhaustive
@paired
@pytest.mark.parametrize("program", ["--no-python ./train", OTHER_PROGRAM], ids=["same", "other"])
def test_second_launch_displaces_no_node_that_saves(unchanged, adopt, program):
    work = "if [ $RANK = 1 ]; then trap '' TERM; await end; note saved; elif once; then await fail; exit 3; fi; await end"
    adopt = adopt and "last_call_timeout=1"  # for which a round awaits the nodes of the last one
    first = unchanged.running(RESTARTING, adopt, work)
    second = unchanged.start(STATIC, 1, adopt, "await next", program=program)
    if adopt:
        second.until_said("waiting for the master at .*, because .* --node-rank 1")
    else:
        second.until_ran()
    unchanged.touch("fail")
    assert not first[0].ended_within(5)
    unchanged.touch("end")
    assert outcome(first) == f"0/2 0/2 exit 0; {'1/2 saved ' * (2 if adopt else 1)}exit 0"
    if adopt:
        assert not second.ran()
        unchanged.touch("next")
        assert outcome([unchanged.start(STATIC, 0, adopt, program=program), second]) == SUCCESS


@exhaustive
@paired
def test_nodes_may_have_different_arguments(unchanged, adopt):
    both = unchanged.both(STATIC, adopt, program="--no-python ./train --node-rank {rank}")
    assert outcome(both) == SUCCESS
    assert all(bool(each.said("adopted this")) == bool(adopt) for each in both)


@exhaustive
def test_killed_agent_is_replaced_only_by_its_own_command(unchanged):
    program = "--no-python ./train --node-rank {rank}"
    master, killed = unchanged.running(RESTARTING, "write_timeout=0", program=program)
    killed.kill()
    other = unchanged.start(f"{RESTARTING} --rdzv_conf timeout=8", 1, "write_timeout=0", program=OTHER_PROGRAM)
    assert outcome([other]) == "exit 1"
    assert other.said("timed out after 8 s, waiting .* another script or other arguments at --node-rank 1")
    replacement = unchanged.start(RESTARTING, 1, "write_timeout=0", program=program)
    master.until_ran(2)
    unchanged.touch("end")
    assert outcome([master, replacement]) == "0/2 0/2 exit 0; 1/2 exit 0"


@exhaustive
def test_second_agent_of_a_rank_takes_over_when_the_first_is_lost(unchanged):
    master, first = unchanged.running(RESTARTING, "write_timeout=0")
    second = unchanged.start(RESTARTING, 1, "write_timeout=0")
    second.until_said("has --node-rank 1, and is not lost")
    first.kill()
    master.until_ran(2)
    unchanged.touch("end")
    assert outcome([master, second]) == "0/2 0/2 exit 0; 1/2 exit 0"


@exhaustive
def test_only_one_of_two_agents_that_arrive_together_gets_the_rank(unchanged):
    twins = [unchanged.start(STATIC, 1, work="await end") for _ in range(2)]
    for each in twins:
        each.until_said("still waiting for the master")
    master = unchanged.start(STATIC, 0, work="await end")
    master.until_ran()
    deadline = CLOCK.now() + 30
    while not (waiting := [each for each in twins if each.said("has --node-rank 1, and is not lost")]):
        assert not master.ended_within(0.1)
        assert CLOCK.now() < deadline
    unchanged.touch("end")
    assert outcome([master, *(each for each in twins if each not in waiting)]) == SUCCESS
    assert not waiting[0].ran()


# --- a shell loop around torchrun


def fail_beside_a_master_that_saves(unchanged, form, adopt):
    master, failed = unchanged.both(form, adopt, f"await fail; {ONE_FAILS_AND_MASTER_SAVES}")
    master.until_ran()
    unchanged.touch("fail")
    assert outcome([failed]) == "1/2 exit 1"
    return master


@paired
def test_retry_waits_for_the_next_master(unchanged, adopt):
    master = fail_beside_a_master_that_saves(unchanged, STATIC, adopt)
    if not adopt:  # a retry would run its workers against the old master's store
        master.kill()
    retry = unchanged.start(STATIC, 1, adopt)
    if adopt:
        retry.until_said("waiting for the next master at .*, because job .* has ended")
    unchanged.touch("end")
    master.wait()
    assert outcome([unchanged.start(STATIC, 0, adopt), retry]) == SUCCESS


@exhaustive
def test_retry_under_c10d_waits_for_the_next_master(unchanged):
    master = fail_beside_a_master_that_saves(unchanged, C10D, "1")
    retry = unchanged.start(C10D, 1)
    retry.until_said("waiting for the next master")
    master.kill()
    assert outcome([unchanged.start(C10D, 0), retry]) == SUCCESS


@exhaustive
def test_retry_of_a_killed_agent_does_not_enter_a_job_without_restarts(unchanged):
    master, killed = unchanged.running(STATIC, work="trap '' TERM; await end")
    killed.kill()
    retry = unchanged.start(STATIC, 1)
    retry.until_said("waiting for the next master")
    unchanged.touch("end")
    assert outcome([master]) == "0/2 exit 1"
    assert outcome([unchanged.start(STATIC, 0), retry]) == SUCCESS


@exhaustive
@pytest.mark.parametrize(("adopt", "master_ends"), [("", True), ("1", True), ("1", False)])
def test_retry_times_out_if_no_master_comes(unchanged, adopt, master_ends):
    master = fail_beside_a_master_that_saves(unchanged, STATIC, adopt)
    if not adopt:
        master.kill()
    retry = unchanged.start(f"{STATIC} --rdzv_conf timeout=6", 1, adopt)
    if adopt and master_ends:
        retry.until_said("waiting for the next master")
        master.kill()
    assert outcome([retry]) == "exit 1"
    assert retry.said("timed out after 6 s, waiting for the next master" if adopt else "timed out after 6000ms")


# --- unusual machines


@exhaustive
@needs_namespaces
@paired
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "form",
    [
        STATIC.replace("127.0.0.1", "HOST"),
        "--nnodes 2 --rdzv_backend c10d --rdzv_endpoint HOST:{port} --rdzv_conf is_host={is_host} --local_addr LOCAL",
    ],
    ids=["static", "c10d"],
)
def test_each_node_uses_its_own_spelling_of_the_master_while_the_member_is_frozen(unchanged, adopt, form):
    adopt, work = adopt and "finish_timeout=30", "note $MASTER_ADDR; await end"
    master = unchanged.start(form.replace("HOST", "localhost").replace("LOCAL", "localhost"), 0, adopt, work)
    other_form = form.replace("HOST", "127.0.0.1").replace("LOCAL", "other")
    other = unchanged.start(other_form, 1, adopt, work, launcher=without_localhost(unchanged.folder))
    for each in (master, other):
        each.until_ran(2)
    assert len(unchanged.members()) == bool(adopt)
    for member in unchanged.members():
        os.kill(member, signal.SIGSTOP)
    unchanged.touch("end")
    assert master.ended_within(120), "its last requests to the member time out first"
    seen = "localhost" if "c10d" in form else "127.0.0.1"
    assert outcome([master, other]) == f"0/2 localhost exit 0; 1/2 {seen} exit 0"


@exhaustive
@needs_namespaces
@paired
@both_backends
def test_launch_at_a_numeric_address_needs_no_localhost(unchanged, adopt, form):
    both = unchanged.both(form, adopt, launcher=without_localhost(unchanged.folder))
    assert outcome(both) == SUCCESS
    assert all(bool(each.said("adopted this")) == bool(adopt) for each in both)


@exhaustive
@needs_namespaces
@paired
def test_launch_with_a_full_temporary_directory_runs_within_seconds(unchanged, adopt):
    (small := unchanged.folder / "small").mkdir()
    script = 'mount -t tmpfs -o size=64k none "$0" && TMPDIR="$0" exec "$@"'
    launcher = behind("unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, str(small))
    began = CLOCK.now()
    both = [unchanged.start(STATIC, 0, adopt, launcher=launcher), unchanged.start(STATIC, 1, adopt)]
    assert outcome(both) == SUCCESS
    assert CLOCK.now() - began < 45
    assert all(bool(each.said("declined.*the member has exited.*No space left on device")) == bool(adopt) for each in both)
    assert not both[0].said("waiting for 0 of")


# --- the history of a job that fails


@exhaustive
@pytest.mark.timeout(300)
@pytest.mark.parametrize(("restarts", "shown"), [(0, [1]), (2, [1, 2, 3]), (20, range(6, 22))])
def test_master_of_a_failed_job_prints_its_last_rounds(unchanged, restarts, shown):
    master, other = unchanged.both(STATIC, f"restarts={restarts}", "exit $((RANK * 3))")
    assert [each.process.wait(200) for each in (master, other)] == [1, 1]
    assert master.said(r"Round (\d+): .*rank 1 .*exit code 3") == [str(each) for each in shown]
    assert [len(each.said("the last rounds of job")) for each in (master, other)] == [1, 0]
    assert not master.said("raftkv job history")


@exhaustive
def test_master_of_a_job_that_recovers_prints_no_rounds(unchanged):
    node = unchanged.start("--standalone", 0, "restarts=1", "! once")
    assert outcome([node]) == "0/1 0/1 exit 0"
    assert not node.said("the last rounds")


async def test_master_whose_store_accepts_a_new_connection_has_not_ended_although_its_member_is_down():
    connections = asyncio.Queue()
    store = await asyncio.start_server(lambda _, writer: connections.put_nowait(writer), "127.0.0.1", 0)
    with Ports() as ports:
        async with store, asyncio.TaskGroup() as tasks:
            ended = tasks.create_task(master_ended("127.0.0.1", store.sockets[0].getsockname()[1], ports.take(), 60))
            (await connections.get()).close()
            reconnected = tasks.create_task(connections.get())
            done, _ = await asyncio.wait([ended, reconnected], return_when=asyncio.FIRST_COMPLETED)
            assert done == {reconnected}
            store.close()
            reconnected.result().close()
            await ended
