"""However the hold of `raftkv lock` or `elect` ends, its program is gone before the next holder starts."""

import re
import signal
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import SimpleQueue
from threading import Thread

import pytest

from raftkv.client import BlockingClient
from raftkv.testing.link import Link
from raftkv_cli.commands.locks import find_named
from raftkv_cli.processes.health_check import HealthCheck
from raftkv_cli.root import invoke
from tests.campaigns import campaign
from tests.cli.interactive_process import PROGRAMS, RAFTKV, CommandLine
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

NEVER_STOPS = ("--", "sh", "-c", "trap 'echo stopping' TERM; echo pid=$$ begun; while :; do sleep 0.2; done")
TIMES = campaign(("--ttl=3", "--grace=2s"), ("--ttl=10",))


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("cluster")) as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        yield client


@pytest.fixture
def link(client):
    link = Link(client.endpoints)
    yield link
    link.close()


def process_of(holder):
    return Path("/proc", re.search(rb"pid=(\d+)", holder.read_until(b"begun"))[1].decode())


@pytest.mark.slow
@pytest.mark.parametrize(("command", "fault"), [("lock", "cut"), ("elect", "cut and healed"), ("lock", "raftkv is paused")])
def test_program_of_a_lost_holder_is_gone_before_the_next_one_starts(client, link, tmp_path, command, fault):
    with CommandLine(RAFTKV, link.endpoints, command, tmp_path.name, *TIMES, *NEVER_STOPS) as holder:
        program = process_of(holder)
        if fault == "raftkv is paused":
            holder.send(signal.SIGSTOP)
        else:
            link.cut()
        if fault == "cut and healed":
            holder.read_until(b"stopping")
            link.heal()
        with client.lock(tmp_path.name, timeout=50):
            assert not program.exists()
        link.heal()
        code, output, _ = holder.end(signal.SIGCONT if fault == "raftkv is paused" else None)
    assert code == 1
    assert b"stopping" in output


def raftkv(client, *arguments):
    return run_raftkv("--endpoints", client.endpoints[0], *arguments)


@pytest.mark.slow
@pytest.mark.parametrize("check", ["test -e {}", "test -e {} || sleep 100"], ids=["fails", "hangs"])
def test_unhealthy_leader_hands_over_and_leads_again_when_healthy(client, tmp_path, check):
    healthy, name = tmp_path / "healthy", tmp_path.name
    options = ("--health-check", check.format(healthy), "--health-interval=300ms", "--grace=300ms")
    with CommandLine(RAFTKV, client.endpoints, "elect", name, *options, *NEVER_STOPS, one_output=True) as holder:
        holder.read_until(b"not a candidate")
        assert not client.lock(name).locked()
        healthy.touch()
        program = process_of(holder)
        healthy.unlink()
        with client.lock(name, timeout=50):
            assert not program.exists()
            holder.read_until(b"handed over, because its health check fails")
            healthy.touch()
            holder.read_until(b"waiting for the owner")
            healthy.unlink()
            while client.range(f"{name}/", prefix=True, count_only=True).count > 1:  # it leaves the queue
                pass
        holder.output = b""
        healthy.touch()
        assert process_of(holder) != program


async def test_only_failures_in_a_row_count_and_none_before_the_program_has_started():
    results = ["starts", "starts", "starts", "", "hiccup", "", "stuck", "stuck", "not reached"]

    async def probe():
        return results.pop(0)

    await HealthCheck(name="x", probe=probe, interval_s=0.001, failures=2, start_period_s=3600).until_unhealthy()
    assert results == ["not reached"]


def test_url_is_healthy_with_a_status_of_2xx(client):
    class Health(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(int(self.path[1:]))
            self.send_header("Location", "/200")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Health) as server:
        Thread(target=server.serve_forever).start()
        command = ("lock", "url", "--ttl=200", "--health-failures=1", "--health-check")
        url = f"http://127.0.0.1:{server.server_port}"
        try:
            healthy = raftkv(client, *command, f"{url}/204", "--", "echo", "ran")
            redirected = raftkv(client, *command, f"{url}/302", "--health-start-period=0s", "--", "sleep", "100")
        finally:
            server.shutdown()
    assert (healthy.returncode, healthy.stdout, healthy.stderr) == (0, b"ran\n", b"")
    assert redirected.returncode == 1
    assert b"Error: url was handed over, because its health check fails: HTTP status 302" in redirected.stderr


@pytest.mark.parametrize(
    ("option", "code", "text"),
    [
        ("--health-check=exit 3", 1, b"not acquired, because the health check fails: exit code 3"),
        ("--health-check= ", 2, b"is empty"),
        ("--health-check=localhost:80/health", 2, b"is not a URL such as"),
        ("--health-failures=2", 2, b"needs --health-check"),
    ],
)
def test_program_does_not_run_without_a_check_that_passes(client, option, code, text):
    done = raftkv(client, "lock", "never", "--timeout=0s", option, "--", "echo", "ran")
    assert (done.returncode, done.stdout) == (code, b"")
    assert text in done.stderr


def test_leader_hands_over_on_request_after_its_program_has_ended(client):
    with CommandLine(RAFTKV, client.endpoints, "elect", "chief", "--grace=500ms", *NEVER_STOPS) as leader:
        program = process_of(leader)
        assert b"no client waits" in raftkv(client, "hand-over", "chief").stderr
        leader.output = b""
        with CommandLine(
            RAFTKV, client.endpoints, "elect", "chief", "--", "test", "!", "-e", str(program), one_output=True
        ) as other:
            other.read_until(b"waiting for")
            assert raftkv(client, "hand-over", "chief").returncode == 0
            assert other.end()[0] == 0
        assert process_of(leader) != program


def test_hand_over_leaves_the_other_locks_of_a_python_program(client):
    terms = SimpleQueue()
    with client.lock("kept") as kept, client.elector("moved", on_started_leading=terms.put):
        first = terms.get(timeout=50)
        assert first.lease == kept.lease
        assert raftkv(client, "hand-over", "moved", "--without-successor").returncode == 0
        assert terms.get(timeout=50).token > first.token
        assert kept.verify()


def test_holder_that_ignores_the_request_keeps_its_lock(client):
    with CommandLine(PROGRAMS["etcdctl"], client.endpoints, "lock", "deaf") as holder:
        holder.read_until(b"deaf/")
        before = client.range("deaf/", prefix=True).kvs
        done = raftkv(client, "hand-over", "deaf", "--without-successor", "--timeout=200ms")
        assert (done.returncode, client.range("deaf/", prefix=True).kvs) == (1, before)
        assert b"has not released it" in done.stderr


@pytest.mark.parametrize("kind", ["lock", "semaphore"])
def test_forced_hand_over_ends_one_stuck_hold_and_no_other(client, kind):
    name = f"stuck-{kind}"
    recipe = client.lock(name) if kind == "lock" else client.semaphore(name, 1)
    with client.lock("beside") as kept:
        stuck = recipe.acquire()
        assert stuck.lease == kept.lease
        force = ("hand-over", name, "--force", "--without-successor")
        assert raftkv(client, *force, f"--token={stuck.token + 1}").returncode == 1
        assert stuck.verify()
        assert raftkv(client, *force).returncode == 0
        assert stuck.lost.wait(50)
        assert kept.verify()


@pytest.mark.parametrize("suffix", [pytest.param("", id="key of etcd's clients"), pytest.param("-2", id="key of our client")])
def test_forced_hand_over_spares_a_later_hold_of_the_same_process(client, monkeypatch, suffix):
    async def find_before_the_holder_acquires_again(async_client, name):
        found = await find_named(async_client, name)
        await async_client.delete(key)
        await async_client.put(key + suffix, "", lease=lease.id)
        return found

    monkeypatch.setattr("raftkv_cli.commands.interventions.find_named", find_before_the_holder_acquires_again)
    with client.lease(60) as lease:
        key = f"again/{lease.id:x}"
        client.put(key, "", lease=lease.id)
        assert invoke(["--endpoints", ",".join(client.endpoints), "hand-over", "again", "--force", "--without-successor"]) == 0
        assert client.range(key + suffix).kvs
