"""Ordinary situations under c10d, a standing cluster and embed=true: what ran, with which ranks, and the exit codes.

A situation states its outcome under c10d. A different one needs a row in the guide's table, which is named here.
The situations follow torchrun's documentation, and what launch scripts for Slurm and Kubernetes commonly do.
"""

import os
import re
import signal
import socket
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.testing.ports import Ports
from tests.campaigns import campaign
from tests.torch.agents import EXAMPLES, wait_until
from tests.torch.launches import BACKENDS, C10D, EMBEDDED, STANDING, Launches

pytestmark = pytest.mark.usefixtures("preloaded_launchers")

GUIDE = EXAMPLES.parent / "docs" / "training" / "from-c10d.md"
SITUATIONS = []
TWO = "0/2 exit 0; 1/2 exit 0"
TWICE = "0/1 exit 0; 0/1 exit 0"
SHORT_CALL = "last_call_timeout=4"
"""c10d polls once a second, so a waiting node can miss a shorter one."""
C10D_TTL = "keep_alive_interval=1,keep_alive_max_attempt=5"
WARNINGS = "raftkv: .*(cannot connect|resolves to|on this node)|Error in sitecustomize|never retrieved"
NOT_PRELOADED = "as new processes|this preloaded worker|is not preloaded|without preloaded modules(?!.* LOGLEVEL )"
"""The exception is the line of a launcher that cannot be forked itself."""
OWN_STORE = {"TORCH_DISABLE_SHARE_RDZV_TCP_STORE": "1"}
"""Without it, c10d of torch 2.13 hangs when a new node joins a later round."""
NOTE = "import os\ndef note(text): open(os.environ['LAUNCHER'] + '.ran', 'a').write(f'{text}\\n')\n"


def situation(c10d, *, ours=None, standing=None, row="", marks=()):
    def add(play):
        expected = {C10D: c10d, STANDING: standing or ours or c10d, EMBEDDED: ours or c10d}
        SITUATIONS.append(pytest.param(play, expected, row, id=play.__name__, marks=marks))

    return add


def until_size(size):
    return f'[ "$WORLD_SIZE" = {size} ] || await never'


# --- one run


@situation("0/3 1/3 2/3 exit 0")
def one_node(on):
    on.run("a", "--nproc-per-node=3")


@situation("4/6 5/6 exit 0; 2/6 3/6 exit 0; 0/6 1/6 exit 0")
def ranks_follow_the_names_of_the_hosts(on):
    on.run("cba", "--nnodes=3 --nproc-per-node=2")


@situation("0/3 exit 0; 1/3 2/3 exit 0")
def unequal_numbers_of_workers(on):
    on.start("a", "--nnodes=2")
    on.start("b", "--nnodes=2 --nproc-per-node=2")


def one_run(on):
    """Only a standalone cluster needs it for nodes with different commands."""
    return "scheduler_job=run" if on.backend == STANDING else ""


@situation("0/2 trainer:0/1 exit 0; 1/2 reader:0/1 exit 0")
def roles_with_scripts_of_their_own(on):
    work = "note $ROLE_NAME:$ROLE_RANK/$ROLE_WORLD_SIZE"
    on.start("a", "--nnodes=2 --role=trainer", work, ours=one_run(on))
    on.start("b", "--nnodes=2 --role=reader", work, program="--no-python ./evaluate", ours=one_run(on))


@situation(TWO, standing="exit 1; exit 1", row="nodes with different scripts or arguments")
def nodes_with_arguments_of_their_own(on):
    for node in "ab":
        on.start(node, "--nnodes=2", program=f"--no-python ./train {node}", ours="join_timeout=2" * (on.backend == STANDING))


@situation(TWO)
def node_rank_and_master_address_have_no_effect(on):
    for node, rank in (("a", 1), ("b", 0)):
        on.start(
            node,
            f"--nnodes=2 --node_rank={rank} --master_addr=127.0.0.1",
            program=f"--no-python ./train --shard {rank}",
            ours=one_run(on),
        )


@situation("0/2 v:0,1,0,2,0,3 exit 0; 1/2 v:0,1,1,2,0,3 exit 0")
def variables_of_the_workers(on):
    names = "LOCAL_RANK,$LOCAL_WORLD_SIZE,$GROUP_RANK,$GROUP_WORLD_SIZE,$TORCHELASTIC_RESTART_COUNT,$TORCHELASTIC_MAX_RESTARTS"
    on.run("ab", "--nnodes=2 --max-restarts=3", f"note v:${names}; [ $TORCHELASTIC_RUN_ID = {on.id} ]")


@situation(TWO)
def flags_in_variables_as_under_kubeflow(on):
    for node in "ab":
        variables = {f"PET_{flag.upper().replace('-', '_')}": value for flag, value in on.flags(node).items()}
        on.start(node, flags={}, PET_NNODES="2", **variables)


@situation("3 exit 0; 3 exit 0")
def process_group_in_a_module(on):
    program = "import torch, torch.distributed as d\nd.init_process_group('gloo')\nsum = torch.tensor(d.get_rank() + 1)\n"
    (on.folder / "sums.py").write_text(NOTE + program + "d.all_reduce(sum)\nnote(int(sum))\nd.destroy_process_group()")
    on.run("ab", "--nnodes=2", program="-m raftkv.preloaded -m sums")


@situation("0/1 exit 0")
def output_in_files_and_options_of_c10d(on):
    on.run("a", "--log-dir=logs --redirects=3", "echo loss", conf="read_timeout=90,close_timeout=10,timeout=1800")
    assert [each.read_text() for each in on.folder.glob("logs/**/stdout.log")] == ["loss\n"]


@situation(TWICE, standing="exit 1; exit 1", row="no `--rdzv-id`, or port 0")
def two_jobs_on_one_host_at_port_0(on):
    flags = {"rdzv-backend": on.flags("a")["rdzv-backend"], "rdzv-endpoint": "localhost:0"}
    if on.backend == EMBEDDED:
        flags["rdzv-conf"] = f"embed=true,embed_dir={on.folder}/raftkv-embed"
    on.run("aa", flags=flags)


@situation("0/1 exit 0")
def another_job_has_the_next_port_at_a_secondary_address(on):
    flags = on.flags("a")
    if on.backend != STANDING:
        port = on.enter_context(Ports()).take_row(2)
        on.enter_context(socket.create_server(("127.0.0.77", port + 1)))
        flags["rdzv-endpoint"] = f"127.0.0.77:{port}"
    if on.backend == EMBEDDED:
        flags["rdzv-conf"] = f"embed=true,embed_dir={on.folder}/raftkv-embed"
    on.run(flags=flags)


@situation("0/1 exit 0", ours="exit 1", row="a misspelt option")
def misspelt_option(on):
    on.run(conf="join_timout=5")
    if on.backend != C10D:
        assert on.launchers[0].log.read_text() == "raftkv: --rdzv-conf has no option join_timout: did you mean join_timeout?\n"


# --- failures


@situation("0/1 0/1 0/1 exit 1")
def restarts_are_used_up(on):
    on.run("a", "--max-restarts=2", "exit 3")


@situation("0/1 0/1 restart:1 exit 0")
def killed_worker_is_restarted(on):
    on.run("a", "--max-restarts=1", "once && kill -9 $$; note restart:$TORCHELASTIC_RESTART_COUNT")


@situation("exit 1")
def script_is_missing(on):
    on.run(program="missing.py")


@situation("0/2 0/2 exit 0; 1/2 1/2 exit 0")
def failure_restarts_all_nodes(on):
    on.start("a", "--nnodes=2 --max-restarts=1", "if once; then await never; fi")
    on.start("b", "--nnodes=2 --max-restarts=1", "await 0a.once; ! once")


def fails_twice(rank, size):
    """Only a full world after both failures leaves notes."""
    fails = f"[ $RANK = {rank} ] || await never; mkdir first || mkdir second; exit 3"
    return f": > $LAUNCHER.ran; [ -e second ] || {{ sleep 1; {fails}; }}; {until_size(size)}; note done"


@situation("done exit 0; done exit 0", marks=pytest.mark.exhaustive)
def node_fails_again_after_its_return(on):
    on.run("ab", "--nnodes=1:2 --max-restarts=9", fails_twice(1, 2), ours="max_node_failures=1,cool_down=1", **OWN_STORE)


@situation("done exit 0; done exit 0; done exit 0", marks=pytest.mark.exhaustive)
def rank_0_fails_twice(on):
    limits = "max_node_failures=1,cool_down=10m,join_timeout=15m"
    on.run("abc", "--nnodes=2:3 --max-restarts=9", fails_twice(0, 3), ours=limits, **OWN_STORE)


@situation("exit 1; exit 1", marks=pytest.mark.exhaustive)
def node_raises_and_destroys_its_group(on):
    program = "import torch.distributed as d\nd.init_process_group('gloo')\ntry: 1 / (1 - d.get_rank()); d.barrier()\n"
    (on.folder / "raises.py").write_text(program + "finally: d.destroy_process_group()")
    on.run("ab", "--nnodes=2", program="-m raftkv.preloaded raises.py")
    assert bool(on.launchers[0].said("ZeroDivisionError")) == (on.backend != C10D)


@situation("exit 1")
def too_few_nodes(on):
    on.run("a", "--nnodes=2", conf="join_timeout=2", ours="embed_start_timeout=60" if on.backend == EMBEDDED else "")


@situation(
    "0/2 exit 1; 1/2 exit 1",
    ours="0/2 exit 1; 1/2 saved exit 1",
    row="a node fails for good while another makes its final save",
)
def failure_during_the_final_save(on):
    failing = on.start("a", "--nnodes=2", "await 1b.ran; exit 3")
    saving = on.start("b", "--nnodes=2", "await failed; sleep 1; note saved")
    wait_until(lambda: failing.said("exitcode: 3"), failing)
    if on.backend == C10D:  # its store ends with the failed node, about a second later, and a real save takes longer
        saving.wait()
    on.touch("failed")


@situation("0/2 exit 1; 1/2 exit 0", ours="0/2 0/2 exit 0; 1/2 1/2 exit 0", row="a node restarts after another has finished")
def failure_after_another_node_has_finished(on):
    conf = "join_timeout=25" if on.backend == C10D else ""  # also limits the first round, which is slow on a busy machine
    on.start("a", "--nnodes=2 --max-restarts=1", "await 1b.ran; if once; then sleep 2; exit 3; fi", conf=conf)
    on.start("b", "--nnodes=2 --max-restarts=1")


@situation("0/1 ready saved exit 1", ours="0/1 ready saved exit 75", row="a signal ends torchrun")
def sigterm_reaches_the_handler_of_the_script(on):
    """torch passes on no signal that arrives while it still starts the worker, so the worker first sleeps."""
    on.start(work="trap 'note saved; exit 0' TERM; sleep 2; note ready; await never").until_ran(2).process.terminate()


@situation("0/1 exit 1; 0/1 exit 0", ours="0/1 exit 75; 0/1 exit 0", row="a signal ends torchrun")
def same_command_after_ctrl_c(on):
    first = on.start(work="await never").until_ran()
    first.process.send_signal(signal.SIGINT)
    first.wait()
    on.run()


@situation("0/1 exit 0", ours="0/1 exit 75", row="a node is suspended for longer than `ttl`")
def suspended_node(on):
    node = on.start(work="await resumed", ours="ttl=3").until_ran()
    os.kill(node.pid, signal.SIGSTOP)
    wait_until(lambda: on.backend == C10D or not on.job.status().token, node)
    os.kill(node.pid, signal.SIGCONT)
    if on.backend != C10D:
        node.wait()
        assert node.said("(?s)round 1 has ended: .* died.*raise --rdzv-conf ttl")
    on.touch("resumed")


# --- changes of membership


@situation("0/1 0/2 exit 0; 1/2 exit 0")
def late_node_is_let_in_without_a_restart_left(on):
    on.start("a", "--nnodes=1:2", until_size(2), conf=SHORT_CALL, **OWN_STORE).until_ran()
    on.start("b", "--nnodes=1:2", until_size(2), conf=SHORT_CALL, **OWN_STORE)


@situation("0/2 0/2 exit 0; 1/2 exit -9; 1/2 exit 0")
def lost_node_is_replaced(on):
    options = "--nnodes=2 --max-restarts=1"
    first = on.start("a", options, "if once; then await lost; exit 3; fi", conf=C10D_TTL, **OWN_STORE)
    second = on.start("b", options, "await never", conf=C10D_TTL, **OWN_STORE).until_ran()
    wait_until((on.folder / "0a.once").exists, first)
    second.kill()
    on.touch("lost")
    on.start("c", options, conf=C10D_TTL, **OWN_STORE)


@situation("0/2 exit -9; 1/2 exit 1", ours="0/2 exit -9; 0/1 1/2 exit 0", row="the first node is lost")
def first_node_is_lost(on):
    first, second = (on.start(node, "--nnodes=1:2 --max-restarts=1", until_size(1), ours="write_timeout=1") for node in "ab")
    second.until_ran()
    first.until_ran().kill()


# --- a constant id


@situation(f"{TWO}; {TWO}")
def training_and_then_evaluation(on):
    on.run("ab", "--nnodes=2", ours="same_program=true")
    on.run("ab", "--nnodes=2", ours="same_program=true", program="--no-python ./evaluate")


@situation(TWICE)
def sweep_in_one_allocation(on):
    for rate in (1, 2):
        on.run(program=f"--no-python ./train --lr {rate}", SLURM_JOB_ID="7")


@situation(TWICE)
def elements_of_an_lsf_array(on):
    for index in "12":
        on.run(LSB_JOBID="7", LSB_JOBINDEX=index)


@situation("0/1 exit 0; 0/2 1/2 exit 0")
def benchmark_with_more_workers(on):
    on.run()
    on.run("a", "--nproc-per-node=2")


@situation("0/1 exit 1; 0/1 exit 0; 0/1 exit 0")
def batch_script_is_submitted_again(on):
    for number, work in enumerate(("exit 3", "", "")):
        on.run(work=work, SLURM_JOB_ID=str(number))


@situation("0/1 exit 1; 0/1 exit 0; 0/1 exit 0")
def slurm_requeues_the_job(on):
    for number, work in enumerate(("exit 3", "", "")):
        on.run(work=work, SLURM_JOB_ID="7", SLURM_RESTART_COUNT=str(number))


@situation(f"{TWO}; {TWO}")
def later_step_repeats_the_command(on):
    for step in "01":
        on.run("ab", "--nnodes=2", SLURM_JOB_ID="7", SLURM_STEP_ID=step, SLURM_STEP_NUM_NODES="2")


@situation(TWICE, standing="0/1 exit 0; exit 1", row="the same command again")
def same_command_after_a_success(on):
    on.run()
    on.run()


@situation("0/1 exit 1; 0/1 exit 0", standing="0/1 exit 1; exit 1", row="the same command again")
def same_command_after_a_failure(on):
    on.run(work="exit 3")
    on.run()


@situation("0/1 exit 0; exit 1", standing=TWICE, row="another command while the job runs")
def another_script_while_the_first_runs(on):
    first = on.start(work="await queued").until_ran()
    second = on.start("b", program="--no-python ./evaluate", LOGLEVEL="INFO" if on.backend == C10D else "WARNING")
    wait_until(lambda: on.job.status().spares if on.backend == EMBEDDED else second.said("Rendezvous'ing|another run"), first)
    on.touch("queued")


@pytest.mark.sampled(6)
@pytest.mark.timeout(300)
@pytest.mark.parametrize(("play", "expected", "row"), SITUATIONS)
def test_outcome_is_that_of_c10d_or_the_guide_has_the_difference(play, expected, row, endpoints, tmp_path):
    def check(backend):
        with Launches(backend, tmp_path, endpoints) as on:
            play(on)
            assert on.outcome() == expected[backend], backend
            if not re.search("exit [^0]", expected[backend]):
                assert not any(each.said(WARNINGS) for each in on.launchers)

    with ThreadPoolExecutor() as threads:
        list(threads.map(check, BACKENDS))
    assert len(set(expected.values())) == 1 or f"\n| {row} |" in GUIDE.read_text()


@pytest.mark.sampled(19)
@pytest.mark.timeout(300)
@pytest.mark.parametrize("by", ["option", "proxy"])
@pytest.mark.parametrize("backend", campaign([STANDING], [STANDING, EMBEDDED]))
@pytest.mark.parametrize(("play", "expected", "row"), SITUATIONS)
def test_outcome_is_the_same_with_preloading(*, by, play, expected, row, backend, endpoints, tmp_path):
    with Launches(backend, tmp_path, endpoints, preloading=by) as on:
        play(on)
        assert on.outcome() == expected[backend]
        assert not any(each.said(NOT_PRELOADED) for each in on.launchers)


# --- situations that c10d has no options for, or in which it waits for minutes


@pytest.mark.parametrize(("ours", "late"), [("scheduler_job=array", "exit 0"), ("", "0/1 exit 0")])
def test_late_element_of_an_array_does_not_train_again_if_the_elements_are_nodes_of_one_run(on, ours, late):
    for node, number in zip("ab", "12", strict=True):
        on.run(node, "--nnodes=1:2", conf="last_call_timeout=0", ours=ours, SLURM_ARRAY_JOB_ID=on.id, SLURM_JOB_ID=number)
    assert on.outcome() == f"0/1 exit 0; {late}"


def test_requeue_with_an_explicit_scheduler_job_gets_the_outcome_and_the_remedy(on):
    for number in "01":
        on.run(ours="scheduler_job=run", SLURM_JOB_ID="7", SLURM_RESTART_COUNT=number)
    assert on.outcome() == "0/1 exit 0; exit 0"
    assert on.launchers[1].said("raftkv job reopen --succeeded")


def test_step_that_began_before_the_success_does_not_train_again(on):
    script = f'until [ -e ended ]; do sleep 0.05; done; {sys.executable} -m torch.distributed.run "$@"; exit'
    wrapper = ("-c", f"import os, sys; os.execvp('sh', ['sh', '-c', {script!r}, *sys.argv])")
    on.start("b", python=wrapper, SLURM_JOB_ID="7", SLURM_STEP_ID="1")
    on.run(SLURM_JOB_ID="7", SLURM_STEP_ID="0")
    on.touch("ended")
    assert on.outcome() == "exit 1; 0/1 exit 0"


def test_next_round_forms_if_one_of_unequal_nodes_freezes_after_it_has_joined(on):
    frozen = on.start("c", "--nnodes=2:3", ours="ttl=60")
    wait_until(lambda: on.job.status().ready, frozen)
    os.kill(frozen.pid, signal.SIGSTOP)
    on.start("a", "--nnodes=2:3 --nproc-per-node=2")
    on.start("b", "--nnodes=2:3")
    wait_until(lambda: on.job.status().world_size == 3, frozen)
    frozen.kill()  # ends its lease, which had to outlast the start of the others
    assert on.outcome() == "exit -9; 0/3 1/3 exit 0; 2/3 exit 0"


@pytest.mark.parametrize("backend", [STANDING, EMBEDDED])
def test_excluded_node_returns_after_its_cool_down(backend, endpoints, tmp_path):
    with Launches(backend, tmp_path, endpoints) as on:
        options = {"options": "--nnodes=2 --max-restarts=5", "ours": "max_node_failures=1,cool_down=1"}
        failing = on.start("a", work="await 1b.once; ! once", **options)
        on.start("b", work="if once; then await never; fi", **options)
        assert on.outcome() == "0/2 0/2 exit 0; 1/2 1/2 exit 0"
        assert failing.said("is excluded")


@pytest.mark.sampled(2)
@pytest.mark.parametrize("conf", ["cool_down=0", "cool_down=10m", "cool_down=1m,exit_when_excluded=true"])
def test_excluded_agent_exits_so_that_a_scheduler_can_replace_it(on, conf):
    options = {"options": "--nnodes=2 --max-restarts=5", "ours": f"max_node_failures=1,{conf}"}
    on.start("a", work="if once; then await never; fi", **options)
    on.run("b", work="await 0a.once; exit 3", **options)
    on.start("c", **options)
    assert on.outcome() == "0/2 0/2 exit 0; 1/2 exit 1; 1/2 exit 0"


def test_excluded_agent_exits_if_its_return_could_use_up_the_restarts(on):
    options = {"options": "--nnodes=1:2 --max-restarts=3", "ours": "max_node_failures=2,cool_down=1,last_call_timeout=5m"}
    on.start("a", work="await end", **options)
    broken = on.start("b", work="exit 3", **options)
    assert (broken.wait(), broken.ran()) == (1, ["1/2", "1/2"])
    assert broken.said("is excluded")


def test_nodes_return_early_if_failures_of_rank_0_have_excluded_too_many(on):
    work = "[ $RAFTKV_RESTARTS -ge 2 ] || { [ $RANK = 0 ] || await never; exit 3; }; " + until_size(3)
    on.run("abc", "--nnodes=2:3 --max-restarts=10", work, ours="max_node_failures=1,cool_down=10m,join_timeout=15m")
    assert on.outcome().count("exit 0") == 3
    assert sum(bool(each.said("joins again within")) for each in on.launchers) == 2


def test_agent_that_was_excluded_from_its_start_ends_when_the_job_pauses(on):
    options = {"options": "--nnodes=1:2 --max-restarts=5", "ours": "cool_down=10m,last_call_timeout=0.1,requeue_exit_code=75"}
    working = on.start("a", work="await never", **options).until_ran()
    on.job.exclude("b", cool_down=600)
    excluded = on.start("b", **options)
    wait_until(lambda: excluded.said("is excluded"), excluded)
    working.process.terminate()
    assert on.outcome() == "0/1 exit 75; exit 75"


def test_spare_with_another_script_does_not_inherit_the_checkpoints(on):
    (on.folder / "saves.py").write_text(
        "import signal\nfrom raftkv.client import BlockingClient\nBlockingClient().job().announce(5, '/5')\nsignal.pause()"
    )
    first = on.start(program="saves.py")
    wait_until(lambda: on.job.status().step, first)
    spare = on.start("b")
    wait_until(lambda: spare.said("waiting for another run"), spare)
    first.process.terminate()
    assert on.outcome() == "exit 75; exit 1"
    assert spare.said("has the checkpoints of saves.py")


def test_another_run_gets_the_remedy_and_no_outcome_if_the_job_has_checkpoints(on):
    (on.folder / "saves.py").write_text("from raftkv.client import BlockingClient\nBlockingClient().job().announce(5, '/5')")
    on.run(program="saves.py")
    on.run(ours="outcome_file=outcome")
    assert (on.outcome(), on.job.latest().step) == ("exit 0; exit 1", 5)
    assert on.launchers[1].said(r"\Araftkv: .* an id of its own.*\n\Z")
    assert not (on.folder / "outcome").exists()


def test_another_script_does_not_resume_from_the_data_that_embedded_members_have_kept(tmp_path):
    with Launches(EMBEDDED, tmp_path, "") as on:
        (on.folder / "saves.py").write_text(
            "from raftkv.client import BlockingClient\nBlockingClient().job().announce(5, '/5')\n1 / 0"
        )
        on.run(program="saves.py")
        on.run()
        assert on.outcome() == "exit 1; exit 1"
        assert on.launchers[1].said("has the checkpoints of saves.py")


def test_workers_save_although_the_signal_has_ended_the_reader_of_the_log(on):
    (on.folder / "piped.py").write_text(
        "import os\nfrom torch.distributed.run import main\n"
        "reader, writer = os.pipe()\nos.close(reader)\nos.dup2(writer, 1)\nos.dup2(writer, 2)\nmain()"
    )
    (on.folder / "saves.py").write_text(
        "import itertools, time\nfrom raftkv.client import BlockingClient\n"
        "with BlockingClient() as client, client.job().preemption() as notice:\n"
        "    step = next(step for step in itertools.count(1) if time.sleep(0.02) or notice.stop_at(step))\n"
        "    client.job().announce(step, '/saved')"
    )
    node = on.start(program="saves.py", python=("-m", "raftkv.preloaded", "piped.py"))
    wait_until(lambda: on.job.status().stoppable, node)
    node.process.terminate()
    assert (node.wait(), on.job.latest().shards[0].location) == (75, "/saved")


def test_agent_notices_the_end_of_its_workers_after_a_delay_that_outlasts_its_pause(on):
    (on.folder / "delayed.py").write_text(
        "import pathlib, signal, time\nfrom torch.distributed.run import main\n"
        "def delay(*_):\n    time.sleep(0.2)\n    pathlib.Path('delayed').touch()\n"
        "signal.signal(signal.SIGUSR2, delay)\nmain()"
    )
    node = on.start(work="sleep 1; kill -USR2 $PPID; await delayed", python=("-m", "raftkv.preloaded", "delayed.py"))
    assert node.wait() == 0


def test_is_host_starts_the_member_behind_an_address_of_another_host(tmp_path):
    with Launches(EMBEDDED, tmp_path, "") as on:
        (on.folder / "pod.py").write_text(  # a Service needs privileges, and each loopback address is one of this host
            "import raftkv.embed.job\nfrom torch.distributed.run import main\nraftkv.embed.job.is_this_host = lambda _: False\nmain()"
        )
        on.start(work="await seen", conf="is_host=1", python=("-m", "raftkv.preloaded", "pod.py")).until_ran()
        socket.create_connection(("127.0.0.2", int(on.endpoint.rpartition(":")[2]))).close()
        on.touch("seen")
        assert on.outcome() == "0/1 exit 0"


def test_workers_are_preloaded_with_a_long_tmpdir(on):
    (folder := on.folder / ("long" * 30)).mkdir()
    (on.folder / "shows.py").write_text(NOTE + "import sys\nnote('wave' in sys.modules)")
    on.run(
        program="-m raftkv.preloaded shows.py", ours="preload=wave", python=("-m", "torch.distributed.run"), TMPDIR=str(folder)
    )
    assert on.outcome() == "True exit 0"
