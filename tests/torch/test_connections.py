"""What an agent holds of the cluster: one connection for its lease, its standing, and its rounds' stores."""

import os
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import patch

import pytest
import torch.distributed as dist
from torch.distributed.elastic.rendezvous import RendezvousClosedError, RendezvousParameters

from raftkv.client import BlockingClient
from raftkv.client.transport import http2
from raftkv.pb import rendezvous as pb
from raftkv.tcpstore import Namespace
from raftkv.torch import StoreServer
from raftkv.torch._launch.handler import RaftkvRendezvous, create_handler
from raftkv.torch.background import Access
from raftkv_chaos.rigs.server_cluster import ServerCluster, ServerNode
from tests.torch.agents import CLOCK, PATIENCE_S, Agent, agents

ESTABLISHED = "01"
LARGE = "x" * 1_000_000


def connections(cluster: ServerCluster) -> Counter[str]:
    """How many each node's client port holds, as the kernel counts them there."""
    names = {f"0100007F:{int(node.endpoint.rpartition(':')[2]):04X}": node.name for node in cluster.nodes}
    # The kernel lists them in pieces, so a reading may repeat or skip one while other tests open and close sockets.
    lines = [line for _ in range(2) for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    rows = {tuple(line.split()[1:4]) for line in lines}
    return Counter(names[local] for local, _, state in rows if local in names and state == ESTABLISHED)


@pytest.fixture
def held(cluster: ServerCluster) -> Callable[[], int]:
    """How many connections there are more than at the beginning."""
    before = connections(cluster).total()
    return lambda: connections(cluster).total() - before


@pytest.fixture(autouse=True)
def environment() -> Iterator[None]:
    """Agents leave word for their workers there."""
    with patch.dict(os.environ):
        yield


@pytest.fixture(autouse=True)
def _one_dial_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client also dials a second member if the first one is slow, as on a busy machine."""
    monkeypatch.setattr(http2, "HEAD_START_S", PATIENCE_S)


def agent(endpoints: str, job: str, **options: str) -> RaftkvRendezvous:
    given = {"node": "a", "last_call_timeout": "0"} | options
    return create_handler(RendezvousParameters("raftkv", endpoints, job, 1, 1, **given))


def serving(cluster: ServerCluster, before: Counter[str]) -> ServerNode:
    """The node that the new connection is to."""
    (name,) = connections(cluster) - before
    return next(node for node in cluster.nodes if node.name == name)


def test_agent_holds_one_connection_for_all_that_it_does(
    cluster: ServerCluster, endpoints: str, held: Callable[[], int]
) -> None:
    handlers = [agent(endpoints, f"alone-{number}") for number in range(4)]
    for rounds in range(2):
        for handler in handlers:
            info = handler.next_rendezvous()
            assert info.store.add("rounds", 1) == 1, "a store for each round"
            assert handler.num_nodes_waiting() == 0
        assert held() == len(handlers), f"in round {rounds + 1}"
    assert all(handler.shutdown() for handler in handlers)
    cluster.wait_until(lambda: held() == 0, "no connection is left")


def test_agent_whose_node_dies_goes_on_at_another(cluster: ServerCluster, endpoints: str, held: Callable[[], int]) -> None:
    before = connections(cluster)
    handler = agent(endpoints, "bereft", ttl="5")
    info = handler.next_rendezvous()
    node = serving(cluster, before)
    node.kill()
    try:
        assert [info.store.add("n", 1) for _ in range(3)] == [1, 2, 3]
        cluster.wait_until(lambda: connections(cluster)[node.name] == 0, "all have left it")
        assert handler.num_nodes_waiting() == 0, "it is in its round"
        assert handler.next_rendezvous().store.add("n", 1) == 1
    finally:
        node.start()
        cluster.wait_ready()
    assert handler.shutdown()
    cluster.wait_until(lambda: held() <= 0, "no connection is left")


def test_heartbeats_come_through_beside_large_values_and_waits(endpoints: str) -> None:
    ttl_s = 5
    handler = agent(endpoints, "crowded", ttl=str(ttl_s))
    info = handler.next_rendezvous()
    with BlockingClient(endpoints.split(","), timeout=20) as client, ExitStack() as at_end:
        at_end.callback(handler.shutdown)
        job = client.rendezvous("crowded")
        token = job.look().token
        keys = [f"large/{number}" for number in range(40)]
        began = CLOCK.now()
        while CLOCK.now() < began + 1.5 * ttl_s:
            info.store.multi_set(keys, [LARGE] * 40)
            assert len(info.store.multi_get(keys)) == 40
            with pytest.raises(dist.DistStoreError):
                info.store.wait(["never"], info.store.timeout * 0)
        standing = job.look()
        assert (standing.phase, standing.token) == (pb.FORMED, token), "nobody took the node for dead"


def test_store_and_server_close_in_any_order(cluster: ServerCluster, held: Callable[[], int]) -> None:
    endpoints = cluster.leader().endpoint
    for number, order in enumerate((("store", "server"), ("server", "store"), ("store", "store"))):
        server = StoreServer(Access(endpoints), Namespace("orders", str(number)))
        store = server.store()
        clone = store.clone()
        store.set("a", "1")
        assert (clone.get("a"), server.store(), held()) == (b"1", store, 1)
        closing = {"store": store.close, "server": server.close}
        for one in order:
            closing[one]()
        with pytest.raises(dist.DistStoreError):
            clone.get("a")
        cluster.wait_until(lambda: held() == 0, "no connection is left")


def test_agent_that_comes_when_its_job_has_ended_gets_the_outcome(endpoints: str, tmp_path: Path) -> None:
    first, late = agent(endpoints, "done"), agent(endpoints, "done", node="b")
    first.next_rendezvous()
    assert first.shutdown()
    outcome = "job done is closed (succeeded): all nodes succeeded. A job that has ended stays ended"
    with pytest.raises(RendezvousClosedError) as error:
        late.next_rendezvous()
    assert (outcome in str(error.value), late.shutdown()) == (True, True)
    arguments = ["--nnodes", "1", "--rdzv-backend", "raftkv", "--rdzv-endpoint", endpoints, "--rdzv-id", "done"]
    arguments += ["--rdzv-conf", "last_call_timeout=0,scheduler_job=7", "--no-python", "false"]
    torchrun = Agent("late", arguments, folder=tmp_path, environment={})
    with agents(torchrun):
        assert torchrun.wait() == 1, "the job has not run this command"
    assert torchrun.said("has run nothing.* A job that has ended stays ended")
    closed = agent(endpoints, "stopped")
    closed.next_rendezvous()
    closed.set_closed()
    with pytest.raises(RendezvousClosedError, match=r"closed by an agent\. To go on .* `raftkv job reopen stopped`"):
        closed.next_rendezvous()
    assert closed.shutdown()


def test_handler_shuts_down_whatever_was_closed_before(endpoints: str) -> None:
    handler = agent(endpoints, "untidy")
    handler.next_rendezvous().store.close()
    assert handler.shutdown()
    assert agent(endpoints, "untouched").shutdown(), "one that never joined"


def test_forked_child_leaves_the_agent_alone(endpoints: str) -> None:
    handler = agent(endpoints, "forked")
    info = handler.next_rendezvous()
    info.store.set("a", "1")
    child = os.fork()
    if not child:
        signal.alarm(20)
        try:
            info.store.get("a")
        except dist.DistStoreError:
            os._exit(0 if not handler.shutdown() and not handler.is_closed() else 3)
        os._exit(4)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert info.store.get("a") == b"1"
    with BlockingClient(endpoints.split(","), timeout=20) as client:
        assert client.rendezvous("forked").look().phase == pb.FORMED
    assert handler.shutdown()
