"""lock and elect: in one line with etcdctl, and what becomes of the program when the hold is lost."""

import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.testing import Cluster
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.cli.interactive_process import PROGRAMS, RAFTKV, CommandLine
from tests.client.targets import OPTIONS, TARGETS


@pytest.fixture(scope="module", params=TARGETS)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    directory = tmp_path_factory.mktemp("cluster")
    with TARGETS[request.param](directory, options=OPTIONS.get(request.param)) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: ServerCluster) -> Iterator[BlockingClient]:
    with BlockingClient(cluster.endpoints, timeout=20.0) as client:
        yield client


@pytest.fixture
def node() -> Iterator[Cluster]:
    with Cluster() as node:
        yield node


def revoke_all(client: BlockingClient) -> None:
    for status in client.leases().leases:
        client.lease_revoke(status.ID)


@pytest.mark.parametrize(("first", "second"), [("raftkv", "etcdctl"), ("etcdctl", "raftkv")])
def test_lock_is_handed_over_between_raftkv_and_etcdctl(
    cluster: ServerCluster, client: BlockingClient, first: str, second: str
) -> None:
    with CommandLine(PROGRAMS[first], cluster.endpoints, "lock", "handed") as holding:
        holding.read_until(b"handed/")
        with CommandLine(PROGRAMS[second], cluster.endpoints, "lock", "handed") as waiting:
            while client.range("handed/", prefix=True, count_only=True).count < 2:
                pass
            assert holding.end(signal.SIGINT)[0] == 0
            waiting.read_until(b"handed/")
            assert waiting.end(signal.SIGINT)[0] == 0
    assert client.range("handed/", prefix=True).count == 0


def test_program_runs_while_the_lock_is_held_and_gives_its_exit_code(cluster: ServerCluster, client: BlockingClient) -> None:
    script = "env | grep ETCD_LOCK_; echo $RAFTKV_LOCK_TOKEN; exit 7"
    with CommandLine(RAFTKV, cluster.endpoints, "lock", "job", "--", "sh", "-c", script) as holding:
        code, output, error_text = holding.end()
    assert (code, error_text) == (7, b"")
    match = re.fullmatch(rb"ETCD_LOCK_KEY=job/[0-9a-f]+\nETCD_LOCK_REV=(\d+)\n(\d+)@[0-9a-f]+\n", output)
    assert match is not None
    assert match[1] == match[2]
    assert client.range("job/", prefix=True).count == 0


def test_program_that_cannot_be_found_leaves_nothing_behind(cluster: ServerCluster, client: BlockingClient) -> None:
    with CommandLine(RAFTKV, cluster.endpoints, "lock", "job", "no-such-program") as holding:
        error_text = b'Error: exec: "no-such-program": executable file not found in $PATH\n'
        assert holding.end() == (1, b"", error_text)
    assert client.range("job/", prefix=True).count == 0


@pytest.mark.slow
@pytest.mark.parametrize("command", [("lock", "lost"), ("elect", "lost")], ids=lambda command: command[0])
def test_program_and_its_children_are_terminated_when_the_lease_is_lost(
    cluster: ServerCluster, client: BlockingClient, command: tuple[str, ...]
) -> None:
    """The shell does not listen to SIGTERM, so it is killed after the grace; its child is ended too."""
    script = (
        "trap '' TERM; (trap 'echo child ended; exit' TERM; echo begun; while :; do sleep 0.05; done) & wait; wait; sleep 60"
    )
    with CommandLine(RAFTKV, cluster.endpoints, *command, "--grace", "2s", "--", "sh", "-c", script) as holding:
        holding.read_until(b"begun")
        revoke_all(client)
        code, output, error_text = holding.end()
    assert code == 1
    assert b"child ended" in output
    assert b"Error: session expired: lost is lost: " in error_text


def test_signals_reach_the_program(cluster: ServerCluster, client: BlockingClient) -> None:
    script = "trap 'echo terminated; exit 3' TERM; echo begun; while :; do sleep 0.05; done"
    with CommandLine(RAFTKV, cluster.endpoints, "lock", "signalled", "--", "sh", "-c", script) as holding:
        holding.read_until(b"begun")
        code, output, _ = holding.end(signal.SIGTERM)
    assert (code, output) == (3, b"begun\nterminated\n")
    assert client.range("signalled/", prefix=True).count == 0


def test_interrupt_while_waiting_withdraws(cluster: ServerCluster, client: BlockingClient) -> None:
    with (
        client.lock("taken") as held,
        CommandLine(RAFTKV, cluster.endpoints, "lock", "taken", "--", "echo", "never", one_output=True) as waiting,
    ):
        line = b"taken: waiting for the owner of %s\n" % held.key
        waiting.read_until(line)
        assert waiting.end(signal.SIGINT) == (130, line, b"")
        assert client.range("taken/", prefix=True).count == 1


@pytest.mark.parametrize("command", ["lock", "elect"])
def test_wait_for_another_holder_can_be_limited(cluster: ServerCluster, client: BlockingClient, command: str) -> None:
    def attempt(limit: str) -> tuple[int, bytes]:
        with CommandLine(RAFTKV, cluster.endpoints, command, "nightly", "--timeout", limit, "--", "echo", "ran") as waiting:
            code, output, error_text = waiting.end()
        return code, output + error_text.splitlines(keepends=True)[-1] if error_text else output

    with client.lock("nightly"):
        assert attempt("0s") == (75, b"Error: nightly is held by another client\n")
        late = b"Error: nightly is held by another client: not acquired within %s s\n"
        # a busy node may not respond within the shorter ones
        assert any(attempt(f"{limit}s") == (75, late % limit.encode()) for limit in ("0.1", "1", "10"))
    assert attempt("0s") == (0, b"ran\n")


def test_leader_is_elected_observed_and_followed(cluster: ServerCluster, client: BlockingClient) -> None:
    with CommandLine(RAFTKV, cluster.endpoints, "elect", "scheduler", "--listen") as listening:
        with CommandLine(PROGRAMS["etcdctl"], cluster.endpoints, "elect", "scheduler", "node-1") as leading:
            leading.read_until(b"\nnode-1\n")
            listening.read_until(b"\nnode-1\n")
            with CommandLine(RAFTKV, cluster.endpoints, "elect", "scheduler", "node-2", "--", "cat") as next_one:
                while client.range("scheduler/", prefix=True, count_only=True).count < 2:
                    pass
                leading.end(signal.SIGINT)
                listening.read_until(b"\nnode-2\n")
                next_one.send_line(b"ruling")
                next_one.read_until(b"ruling")
                assert next_one.end()[0] == 0  # at the end of its input
        assert listening.end(signal.SIGINT)[0] == 0


@pytest.mark.parametrize(
    ("arguments", "error_text"),
    [
        (("elect", "e"), b"Error: no proposal argument but -l not set\n"),
        (("elect", "e", "p", "-l"), b"Error: proposal given but -l is set\n"),
        (("lock",), b"Error: Missing argument 'NAME'.\n"),
    ],
)
def test_invalid_arguments_are_rejected(tmp_path: Path, arguments: tuple[str, ...], error_text: bytes) -> None:
    with CommandLine(RAFTKV, ["127.0.0.1:1"], *arguments) as command:
        assert command.end() == (2, b"", error_text)


def test_candidate_whose_lease_ends_campaigns_again(cluster: ServerCluster, client: BlockingClient) -> None:
    election = client.election("patient")
    with (
        election.campaign() as leadership,
        CommandLine(RAFTKV, cluster.endpoints, "elect", "patient", "--", "true", one_output=True) as waiting,
    ):
        waiting.read_until(b"waiting for")
        client.lease_revoke(election.contenders()[1].lease)
        leadership.resign()
        code, output, _ = waiting.end()
    assert code == 0
    assert b"campaigning again" in output


def test_both_forms_of_a_candidate_without_a_value_are_read(cluster: ServerCluster, client: BlockingClient) -> None:
    with client.election("plain").campaign() as leadership:
        assert leadership.key == b"plain/%x" % leadership.lease
        client.put(leadership.key + b"-01", "", lease=leadership.lease)
    assert client.election("plain").leader().token.key == leadership.key + b"-01"
    with CommandLine(RAFTKV, cluster.endpoints, "locks", "plain") as listing:
        assert b"election" in listing.end()[1]


@pytest.mark.slow
def test_killed_waiter_blocks_the_lock_for_its_ttl_without_its_grace(node: Cluster) -> None:
    with node.client(timeout=30) as client:
        with (
            client.lock("x"),
            CommandLine(
                RAFTKV, node.endpoints, "lock", "x", "--ttl", "2", "--grace", "10m", "--", "true", one_output=True
            ) as waiting,
        ):
            waiting.read_until(b"waiting for")
            waiting.end(signal.SIGKILL)
        client.lock("x").acquire(timeout=30)


@pytest.mark.slow
def test_holder_whose_connection_is_reset_keeps_the_lock_for_its_grace(node: Cluster) -> None:
    link = node.link()
    program = ["sh", "-c", "echo started; sleep 600"]
    with (
        node.client(timeout=30) as client,
        CommandLine(RAFTKV, link.endpoints, "lock", "x", "--ttl", "2", "--grace", "10m", "--", *program) as holding,
    ):
        holding.read_until(b"started")
        link.cut(reset=True)
        with pytest.raises(TimeoutError):
            client.lock("x").acquire(timeout=4)
        holding.end()
