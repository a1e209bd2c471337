"""Three copies of each program in examples/applications, under its real server and under faults: `make applications`.

Each runs twice: as a plain process with a list of addresses, and as process 1 of a container that knows the cluster by one name,
with certificates that last 20 seconds.
"""

import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, timedelta
from itertools import count, cycle, pairwise
from pathlib import Path
from sysconfig import get_path
from urllib.request import urlopen

import pytest

from raftkv._runtime.clock import SystemClock
from raftkv.client import Token
from raftkv.testing import Cluster
from raftkv.testing.ports import Ports
from raftkv_chaos.live.committed_log import CommittedLog
from tests.harness.named_cluster import NamedCluster
from tests.harness.namespaces import AS_PROCESS_1, needs_namespaces

SECONDS = float(os.environ.get("RAFTKV_APPLICATION_SECONDS", "0"))
pytestmark = pytest.mark.timeout(SECONDS + 400)

EXAMPLES = Path(__file__).parents[3] / "examples" / "applications"
ELECTION, REPORT = "example/scheduler", "example/report"
GUNICORN = "gunicorn django_app --workers 2 --no-control-socket --bind 127.0.0.1:{port}"
COMMANDS = {
    "fastapi": "uvicorn fastapi_app:app --workers 2 --no-access-log --timeout-worker-healthcheck 60 --port {port}",
    "django-sync": GUNICORN,
    "celery": "celery -A celery_app beat -l info",
    "django-preload": GUNICORN + " --preload",
    "django-gevent-preload": GUNICORN + " -k gevent --preload",
    "django-gevent": GUNICORN + " -k gevent",
}
QUIET_WRITES = 4
"""Between two faults."""
CLOCK = SystemClock()
CERTIFICATE_LIFE = timedelta(seconds=20)


class Copy:
    """A server with its workers, in a session of its own."""

    def __init__(self, command, port, log, cluster):
        self.port, self.log = port, log
        self._command = [sys.executable, "-m", *command.format(port=port).split()]
        self._cluster = cluster
        self.start()

    def start(self):
        self._start(self._command, {"RAFTKV_ENDPOINTS": ",".join(self._cluster.endpoints)})

    def _start(self, command, variables):
        environment = {**os.environ, **variables, "CELERY_BROKER_URL": "memory://"}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                command, cwd=EXAMPLES, env=environment, stdout=log, stderr=log, start_new_session=True
            )

    def pid_of(self, contender):
        """The contender's process as this test knows it; None: it is not a process of this copy."""
        with suppress(ProcessLookupError):
            return contender.pid if contender.pid and os.getsid(contender.pid) == self.process.pid else None

    def send_signal(self, number):
        self.process.send_signal(number)

    def terminate(self):
        self.send_signal(signal.SIGTERM)
        assert self.process.wait(60) == 0

    def kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def page(self):
        with urlopen(f"http://127.0.0.1:{self.port}/", timeout=60) as response:
            return json.load(response)


class ContainedCopy(Copy):
    """The server is process 1, and has a new host name at each start."""

    _starts = count()

    def start(self):
        self._host = f"copy-{next(self._starts)}"
        named = ("sh", "-c", 'echo "$0" > /proc/sys/kernel/hostname && exec "$@"', self._host)
        self._start([*self._cluster.inside, *AS_PROCESS_1, "--uts", *named, *self._command], self._cluster.environment)

    def pid_of(self, contender):
        return self._outer_pid(contender.pid) if contender.host == self._host else None

    def send_signal(self, number):
        os.kill(self._outer_pid(1), number)

    def _outer_pid(self, inner):
        for status in Path("/proc").glob("[0-9]*/status"):
            with suppress(OSError):
                pids = [int(pid) for pid in re.search(r"NSpid:(.*)", status.read_text())[1].split()]
                if pids[1:] == [inner] and os.getsid(pids[0]) == self.process.pid:
                    return pids[0]
        return None


@contextmanager
def renewing_certificates(cluster):
    def renew():
        for name in ("app", "member"):
            cluster.renew(name, valid_for=CERTIFICATE_LIFE)

    def repeat():
        while not ended.wait(CERTIFICATE_LIFE.total_seconds() / 4):
            renew()

    ended, thread = threading.Event(), threading.Thread(target=repeat)
    renew()
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


class Run:
    def __init__(self, cluster, copies, *, is_web):
        self.cluster, self.copies, self.is_web = cluster, copies, is_web
        self.client = cluster.client(timeout=60)
        self.page_size = 100

    def until(self, condition, what):
        deadline = CLOCK.now() + 90
        while not (result := condition()):
            assert CLOCK.now() < deadline, f"{what}:\n" + "\n---\n".join(copy.log.read_text()[-2000:] for copy in self.copies)
            time.sleep(0.5)
        return result

    def copy_of(self, pid):
        with suppress(ProcessLookupError):
            return pid and next((copy for copy in self.copies if copy.process.pid == os.getsid(pid)), None)

    def candidates(self):
        """The pids in their order, if every worker is a candidate exactly once."""
        contenders = self.client.election(ELECTION).contenders()
        pids = [max(copy.pid_of(each) or 0 for copy in self.copies) for each in contenders]
        return len(pids) == len(set(pids)) == len(self.copies) * (1 + self.is_web) and all(map(self.copy_of, pids)) and pids

    def wait_for_writes(self, writes):
        def version():
            return getattr(self.client.get(REPORT), "version", 0)

        goal = version() + writes
        self.until(lambda: version() >= goal, "a leader writes")

    def settle(self):
        """Checks that everything works again. Returns the pid of the leader."""
        self.until(self.candidates, "all workers are candidates")
        self.page_size += 1
        self.client.put("example/config/page_size", str(self.page_size))
        self.wait_for_writes(QUIET_WRITES)
        if self.is_web:
            assert {copy.page()["page_size"] for copy in self.copies * 4} == {self.page_size}
        return self.until(self.candidates, "all workers are candidates")[0]

    # --- faults

    def kill_worker(self, pid):
        if self.is_web:
            os.kill(pid, signal.SIGKILL)
        else:
            self.kill_copy(pid)

    def kill_copy(self, pid):
        copy = self.copy_of(pid)
        copy.kill()
        copy.start()

    def pause_worker(self, pid):
        os.kill(pid, signal.SIGSTOP)
        self.wait_for_writes(2)
        os.kill(pid, signal.SIGCONT)

    def reload(self, pid):
        copy = self.copy_of(pid)
        old = [each for each in self.until(self.candidates, "all workers are candidates") if self.copy_of(each) is copy]
        if self.is_web:
            copy.send_signal(signal.SIGHUP)
        else:
            copy.terminate()
            copy.start()
        self.until(lambda: not any(map(self.copy_of, old)), "the old workers exit")

    def kill_raftkv_leader(self, _):
        self.cluster.kill_leader()
        self.wait_for_writes(2)
        self.cluster.heal()

    def pause_raftkv_leader(self, _):
        self.cluster.pause_leader()
        self.wait_for_writes(2)
        self.cluster.heal()


FAULTS = (Run.kill_worker, Run.pause_worker, Run.reload, Run.kill_raftkv_leader, Run.kill_copy, Run.pause_raftkv_leader)


def committed_log(client):
    last, changes = client.put("end", "").header.revision, defaultdict(list)
    with client.watch("", prefix=True, start_revision=1) as watch:
        while last not in changes:
            for event in watch.next(timeout=60).events:
                changes[event.kv.mod_revision].append(event)
    return CommittedLog(changes, last)


def check_history(writes, folder):
    """Each acknowledged write claims that its token led at its revision. The checker compares that with the committed log."""
    with (folder / "history.jsonl").open("w") as history:
        for revision, token in sorted(writes):
            for f, argument, result in (
                ("campaign", {"name": ELECTION}, {"key": token.key.decode(), "create": token, "revision": revision}),
                ("protected_write", {"resource": REPORT, "token": token}, True),
            ):
                for kind, value in (("invoke", argument), ("ok", result)):
                    print(json.dumps({"type": kind, "process": token, "f": f, "value": value}), file=history)
    command = [Path(get_path("scripts")) / "raftkv-jepsen", "check", "history.jsonl", "--model=lock", "--log=log.jsonl"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.sampled(6)
@pytest.mark.parametrize("recipe", COMMANDS)
@pytest.mark.parametrize(
    "contained", [False, pytest.param(True, marks=[needs_namespaces, pytest.mark.exhaustive])], ids=["plain", "contained"]
)
def test_one_copy_leads_under_kills_pauses_and_reloads(recipe, contained, tmp_path):
    with (NamedCluster if contained else Cluster)(nodes=3) as cluster, Ports() as ports, ExitStack() as cleanup:
        if contained:
            cleanup.enter_context(renewing_certificates(cluster))
        kind = ContainedCopy if contained else Copy
        copies = [kind(COMMANDS[recipe], ports.take(), tmp_path / f"{number}.log", cluster) for number in range(3)]
        for copy in copies:
            cleanup.callback(copy.kill)
        run = Run(cluster, copies, is_web=recipe != "celery")
        leader, end = run.settle(), CLOCK.now() + SECONDS
        for faults, fault in enumerate(cycle(FAULTS), start=1):
            fault(run, leader)
            leader = run.settle()
            if faults >= len(FAULTS) and CLOCK.now() > end:
                break
        for copy in copies:
            copy.terminate()
        assert run.client.election(ELECTION).contenders() == []
        log = committed_log(run.client)
        output = "".join(each.log.read_text() for each in (*copies, *cluster.nodes))

    assert not re.findall(r"(?s)(?:Traceback|Exception ignored|was never|Task was destroyed).{0,3000}", output)
    writes = [(int(at), Token.decode(token)) for at, token in re.findall(r"wrote revision (\d+) with token (\w+@\w+)", output)]
    log.write(tmp_path / "log.jsonl")
    late_write = (max(writes)[0], min(writes)[1])
    assert check_history([*writes, late_write], tmp_path).returncode == 1
    checked = check_history(writes, tmp_path)
    assert checked.returncode == 0, checked.stdout + checked.stderr
    if recipe == "celery":
        puts = [event.kv for events in log.changes.values() for event in events]
        runs = [datetime.fromisoformat(put.value.decode()) for put in puts if put.key == REPORT.encode()]
        assert all(later - earlier >= timedelta(seconds=2) for earlier, later in pairwise(runs))
        assert 0 < output.count("Sending due task report") <= len(runs)
    terms = len({token for _, token in writes})
    sys.stdout.write(f"{recipe}: {faults} faults, {terms} terms, {len(writes)} writes, {output.count('not written')} failed\n")
