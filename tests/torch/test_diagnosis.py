"""What agents print and report about unchanged scripts that fail, wait or hang."""

import os
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

from raftkv.client import BlockingClient
from raftkv.client.jobs.observers import Observers, Raised
from raftkv.torch._launch import failures
from tests.campaigns import campaign
from tests.harness.namespaces import needs_namespaces
from tests.torch.agents import wait_until

pytestmark = pytest.mark.usefixtures("preloaded_launchers")

HEAD = "import os, signal, time, pathlib; rank = int(os.environ['RANK'])\n"
WITH_GROUP = """import torch.distributed as dist
dist.init_process_group("gloo")
try:
    dist.barrier()
    if rank == 1:
        {fault}
    dist.barrier()
finally:
    dist.destroy_process_group()
    {afterwards}
"""
RAISES = "raise ValueError('no data')"
LINGERS = "rank == 1 and signal.pause()"


def start(on, script, options="--nnodes=2", nodes="ab", **more):
    (on.folder / "script.py").write_text(HEAD + script)
    program = "-m raftkv.preloaded script.py" if "torch" in script else "script.py"
    return [on.start(node, options, program=program, **more) for node in nodes]


def last_line(launcher):
    assert launcher.wait() == 1
    return launcher.log.read_text().splitlines()[-1]


@pytest.mark.parametrize(
    ("fault", "afterwards", "cause"),
    [
        (RAISES, "pass", ": ValueError: no data (script.py:7 in <module>)"),
        (RAISES, LINGERS, ", while handling: ValueError: no data (script.py:7 in <module>)"),
        ("os.kill(os.getpid(), 9)", "pass", ", SIGKILL"),
    ],
)
def test_last_line_on_every_node_names_the_first_cause(on, fault, afterwards, cause):
    for launcher in start(on, WITH_GROUP.format(fault=fault, afterwards=afterwards), ours="write_timeout=1"):
        line = last_line(launcher)
        assert line.startswith("raftkv: first cause: ")
        assert "rank 1 on 127.0.0.2" in line
        assert line.endswith(cause)


@pytest.mark.timeout(900)
def test_each_round_blames_the_node_that_has_raised_and_not_its_peer(on):
    rounds = campaign(3, 50)
    afterwards = f"int(os.environ['RAFTKV_RESTARTS']) % 2 and {LINGERS}"
    first, _ = start(on, WITH_GROUP.format(fault=RAISES, afterwards=afterwards), "--nnodes=2 --max-restarts=100")
    for number in range(1, rounds + 1):
        wait_until(lambda number=number: on.job.world().round > number, first)
        (reason,) = [each.reason for each in on.job.history().rounds if each.round == number]
        assert reason.startswith("worker failed on 127.0.0.2-")
        assert "ValueError: no data" in reason


def test_node_that_has_raised_is_the_one_that_is_excluded(on):
    script = WITH_GROUP.format(fault=RAISES, afterwards=LINGERS)
    launchers = start(on, script, "--nnodes=1:2 --max-restarts=3", ours="max_node_failures=1")
    assert launchers[0].wait() == 0
    assert "ValueError: no data" in last_line(launchers[1])


def test_peer_on_the_same_node_is_not_blamed_either(on):
    (launcher,) = start(on, WITH_GROUP.format(fault=RAISES, afterwards=LINGERS), "--nproc-per-node=2", "a")
    assert "rank 1 on 127.0.0.1, while handling: ValueError" in last_line(launcher)


def test_peer_that_catches_its_lost_connection_and_exits_first_is_not_blamed(on):
    script = WITH_GROUP.format(fault=RAISES, afterwards=LINGERS).replace("finally:", "except Exception: exit(1)\nfinally:")
    (launcher,) = start(on, script, "--nproc-per-node=2", "a")
    assert "rank 1 on 127.0.0.1, while handling: ValueError" in last_line(launcher)


def test_worker_that_ends_regularly_after_a_caught_error_is_not_blamed_for_the_exit_of_another(on):
    script = """import torch
while rank and not os.path.exists("ending"): time.sleep(0.02)
rank and exit(3)
try: next(iter([]))
except StopIteration: exit(0)
finally: os.mkdir("ending"); signal.pause()
"""
    (launcher,) = start(on, script, "--nproc-per-node=2", "a")
    assert "rank 1 on 127.0.0.1, exit code 3" in last_line(launcher)


def test_same_error_on_all_ranks_names_no_machine_and_is_bounded_text(on):
    lines = [last_line(each) for each in start(on, r"raise OSError('\x1b[2J\n\0\udc80' + 100_000 * 'x')")]
    reason = on.job.status().reason
    assert reason.startswith(r"all ranks raised the same error: OSError: \x1b[2J ?xx")
    assert len(reason) < 600
    assert f"raftkv: first cause: {reason}" in lines


def test_worker_that_has_finished_is_not_blamed_for_the_abort_of_another(on):
    script = "import resource; resource.setrlimit(resource.RLIMIT_CORE, (0, 0))\nif rank: time.sleep(0.5); os.abort()"
    (launcher,) = start(on, script, "--nproc-per-node=2", "a")
    assert last_line(launcher).endswith("rank 1 on 127.0.0.1, SIGABRT")


def test_worker_that_is_busy_in_an_except_block_is_not_blamed_for_the_abort_of_another(on):
    script = """import resource, torch; resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
while rank and not os.path.exists("building"): time.sleep(0.02)
rank and os.abort()
try: open("cache")
except OSError: os.mkdir("building"); signal.pause()
"""
    (launcher,) = start(on, script, "--nproc-per-node=2", "a")
    assert last_line(launcher).endswith("rank 1 on 127.0.0.1, SIGABRT")


@pytest.mark.parametrize("action", ["pass", "os.wait() if os.fork() else os._exit(ctypes.CDLL(None).unshare(0))"])
def test_worker_responds_once_it_has_imported_torch(tmp_path, action):
    (tmp_path / "torch.py").write_text(f"import ctypes, os; {action}; print(flush=True); open(0).read()")
    with closing(Observers()) as observers:
        command, variables = [sys.executable, "-c", "import torch"], observers.expect(0, sys.executable, {})
        with subprocess.Popen(command, env=variables, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
            worker.stdout.readline()
            assert "torch.py" in observers.observe([0], 60)[0].stack


def test_worker_that_patches_with_gevent_before_it_imports_torch_does_not_hang(tmp_path):
    (tmp_path / "torch.py").touch()
    command = [sys.executable, "-c", "import gevent.monkey; gevent.monkey.patch_all(); import torch; gevent.sleep(0.01)"]
    with closing(Observers()) as observers:
        subprocess.run(command, env=observers.expect(0, sys.executable, {}), cwd=tmp_path, check=True, timeout=30)


@needs_namespaces
@pytest.mark.parametrize("source", ["__import__('ctypes').CDLL(None)", *["os"] * hasattr(os, "unshare")])
@pytest.mark.parametrize("steps", ["import torch; unshare = {}.unshare", "unshare = {}.unshare; import torch"])
def test_worker_can_enter_a_user_namespace_and_its_exception_is_still_known(tmp_path, source, steps):
    (tmp_path / "torch.py").touch()
    program = f"import os; {steps.format(source)}; assert not unshare(0x10000000); 1 / 0"
    with closing(Observers()) as observers:
        subprocess.run([sys.executable, "-c", program], env=observers.expect(0, sys.executable, {}), cwd=tmp_path, check=False)
        assert observers.observe((), 0)[0].chain[0].kind == "ZeroDivisionError"


def test_worker_that_saves_after_the_same_error_keeps_its_time(on):
    script = """import torch
def wait(name):
    while not os.path.exists(name): time.sleep(0.02)
rank or wait("saving")
try: 1 / 0
finally:
    if rank: os.mkdir("saving"); wait("ended"); os.mkdir("saved")
"""
    first, second = start(on, script)
    first.wait()
    on.touch("ended")
    assert "all ranks raised the same error" in last_line(second)
    assert (on.folder / "saved").exists()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("text", ["cannot load: no file", "load failed: no file"])
def test_peer_may_finish_its_save_whatever_the_text_of_the_error_that_fails_the_job(on, text):
    script = f"""def wait(name):
    while not os.path.exists(name): time.sleep(0.02)
saving = "saving" + os.environ["RAFTKV_RESTARTS"]
if rank: os.mkdir(saving); wait("ended"); os.mkdir("saved")
else: wait(saving); raise OSError({text!r})
"""
    first, second = start(on, script, "--nnodes=2 --max-restarts=9", ours="max_restarts=1")
    assert "more than 1 restarts" in last_line(first)
    on.touch("ended")
    assert (second.wait(), (on.folder / "saved").exists()) == (1, True)
    wait_until(lambda: on.job.status().end.time_ms, second)
    ends = [each.end for each in on.job.history().rounds]
    assert [(each.rank, each.exit_code, each.counted_machine) for each in ends] == [(0, 1, "a")] * 2
    assert 0 < ends[0].time_ms < ends[1].time_ms


def test_stacks_have_processes_children_threads_and_a_mark_where_they_are_cut(on):
    script = """import subprocess, threading, torch
threading.Thread(target=threading.Event().wait, name="uploader").start()
def deep(n): deep(n - 1) if n else subprocess.run(["sh", "-c", "echo $PPID $$ >new; mv new pids; sleep 600; :"])
deep(30)
"""
    (launcher,) = start(on, script, "", "a")
    wait_until((on.folder / "pids").exists, launcher)
    worker, child = (on.folder / "pids").read_text().split()
    command = [
        sys.executable,
        "-m",
        "raftkv_cli",
        "--endpoints",
        on.endpoint,
        "job",
        "stacks",
        on.id,
        "--wait=60s",
        "--threads",
    ]
    text = subprocess.check_output(command, text=True)
    assert "(outer calls left out: " in text
    assert f"process {worker} is rank 0, waits for a child process\n  children: {child} sh (sleeping)\n" in text
    assert "  thread uploader:\n" in text


def test_option_keeps_the_text_out_of_the_cluster(on):
    (launcher,) = start(on, "raise ValueError('a secret')", "", "a", ours="diagnosis=local")
    assert last_line(launcher).endswith("rank 0 on 127.0.0.1, exit code 1")
    assert launcher.said("raftkv: on this node: .* a secret")
    with BlockingClient(on.endpoint) as client:
        assert "a secret" not in str(client.range(f"/raftkv/rendezvous/{on.id}/", prefix=True))


def test_waiting_agent_names_the_nodes_the_other_job_and_the_loopback_endpoint(on):
    other = on.start("b", "--nnodes=2", flags=on.flags("b") | {"rdzv-id": "misspelt"})
    with BlockingClient(on.endpoint) as client:
        wait_until(lambda: client.rendezvous("misspelt").status().ready, other)
    line = last_line(on.start("a", "--nnodes=2", ours="node=first,join_timeout=8"))
    for part in ("1 of 2 needed are there (first)", "waits for nodes in job misspelt", "is a loopback address"):
        assert part in line
    wait_until(lambda: other.said("raftkv: job misspelt: waiting for nodes: 1 of 2"), other)


def test_stacks_are_merged_with_the_odd_rank_first(on):
    wait = "os.mkdir(f'ready{rank}'); signal.pause()"
    first, _ = start(on, f"def load(): {wait}\nimport torch\nif rank == 2: load()\n{wait}", "--nnodes=2 --nproc-per-node=2")
    wait_until(lambda: len(list(on.folder.glob("ready*"))) == 4, first)
    command = [sys.executable, "-m", "raftkv_cli", "--endpoints", on.endpoint, "job", "stacks", on.id, "--wait=60s"]
    lines = subprocess.check_output(command, text=True).splitlines()
    odd, others = (each for each in lines if each.startswith("rank "))
    innermost = lines[lines.index(others) - 1]
    assert odd.startswith("rank 2 on 127.0.0.2")
    assert innermost.endswith('script.py", line 2, in load')
    assert others.count("rank ") == 3
    with BlockingClient(on.endpoint) as client:
        assert not client.range(f"/raftkv/rendezvous/{on.id}/stacks/", prefix=True).kvs


@pytest.mark.parametrize("path", [None, "", "own"])
def test_observed_program_has_the_same_surroundings_output_and_exit_code(tmp_path, path):
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "sitecustomize.py").write_text("print('customized')")
    program = (
        "import os, re, signal, sys, threading\n"
        "print(sorted(os.environ.items()), sys.path, sys.excepthook, threading.active_count(), sys.modules.get('sitecustomize'))\n"
        "print(signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]))\n"
        "print(len(os.listdir('/proc/self/task')))\n"
        "import importlib.util; importlib.util.find_spec('torch')\n"
        "os.fork() or os._exit(0)\n"
        "os.kill(os.getpid(), signal.SIGTERM)\n"
        "1 / 0"
    )

    def run(variables):
        command = [sys.executable, "-X", "dev", "-c", program]
        done = subprocess.run(command, env=variables, cwd=tmp_path, capture_output=True, check=False)
        return done.returncode, done.stdout, done.stderr

    environment = {} if path is None else {"PYTHONPATH": path}
    with closing(Observers()) as observers:
        assert not observers.expect(0, "./train.sh", environment)
        assert not observers.expect(0, sys.executable, environment, ["-u", "-I", "train.py"])
        observed = environment | observers.expect(0, sys.executable, environment)
        assert run(observed) == run(environment)
        assert observers.observe((), 0)[0].chain[0].kind == "ZeroDivisionError"
    assert run(observed) == run(environment)


@pytest.mark.parametrize(
    ("kind", "message", "expected"),
    [
        ("RuntimeError", "[gloo/transport/tcp/pair.cc:1] Connection closed by peer", True),
        ("RuntimeError", "Application timeout caused pair closure", True),
        ("DistBackendError", "[Rank 1] Watchdog caught collective operation timeout: WorkXCCL(SeqNum=8)", True),
        ("RuntimeError", "Expected timeout argument to be of type datetime.timedelta for gloo", False),
        ("DistBackendError", "NCCL error: ncclRemoteError", True),
        ("DistStoreError", "wait timeout after 10ms", True),
        ("RuntimeError", "[gloo/transport/tcp/device.cc:1] Unable to find address for: eth9", False),
        ("RuntimeError", "DataLoader timed out after 5 seconds", False),
        ("ConnectionResetError", "[Errno 104] Connection reset by peer", False),
    ],
)
def test_only_the_loss_of_another_worker_is_a_connection_error(kind, message, expected):
    assert failures.is_connection_error(Raised(kind, message, "")) == expected


@pytest.mark.parametrize(
    ("group", "name"), [("0::/job/task", "job/memory.events"), ("4:memory:/pod", "memory/memory.oom_control")]
)
def test_out_of_memory_kill_is_named_only_if_it_happened_in_this_round(tmp_path, monkeypatch, group, name):
    counters = tmp_path / "sys/fs/cgroup" / name
    for file, text in ((tmp_path / "proc/self/cgroup", f"1:cpu:/\n{group}\n"), (counters, "oom_kill_disable 0\noom_kill 1\n")):
        file.parent.mkdir(parents=True)
        file.write_text(text)
    monkeypatch.setattr(failures.oom_kills, "__defaults__", (tmp_path,))
    workers, killed = failures.WorkerDiagnosis("h"), {0: SimpleNamespace(exitcode=-9, error_file="<N/A>")}
    workers.begin_round([5])
    assert workers.first_failure(killed, ()).text == "rank 5 on h, SIGKILL"
    counters.write_text("oom_kill 2\n")
    assert "out-of-memory" in workers.first_failure(killed, ()).text
