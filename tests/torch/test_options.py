"""What users write for torchrun and init_method: options, addresses, names."""

import socket
from datetime import timedelta

import pytest
import torch.distributed as dist
from torch.distributed.elastic.rendezvous import RendezvousConnectionError, RendezvousParameters, RendezvousStateError

from raftkv.client.environment import Access
from raftkv.client.jobs.options import OPTIONS
from raftkv.errors import ConfigError
from raftkv.tcpstore import Namespace
from raftkv.torch import Store
from raftkv.torch._launch.handler import create_handler
from raftkv.torch.init_method import rendezvous


def agent(endpoint, job="options", **options):
    return create_handler(RendezvousParameters("raftkv", endpoint, job, 1, 2, **{"last_call_timeout": "0"} | options))


@pytest.fixture
def nowhere():
    """A port at which nobody listens."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{held.getsockname()[1]}"


@pytest.mark.parametrize(
    ("option", "value", "said"),
    [
        ("join_timout", "5", "has no option join_timout: did you mean join_timeout"),
        ("restart", "true", "has no option restart: the options are "),
        ("zzz", "5", "has no option zzz: the options are ca_file, "),
        ("ttl", "soon", "ttl=soon: write a whole number"),
        ("join_timeout", "-1", "join_timeout=-1: write seconds"),
        ("rank_order", "random", "rank_order=random: write stable or natural or topology"),
        ("restart_hung", "maybe", "restart_hung=maybe: write true or false"),
    ],
)
def test_wrong_options_are_refused_by_name(option, value, said):
    with pytest.raises(ConfigError, match=said):
        agent("127.0.0.1:1", **{option: value})


def test_options_of_c10d_are_accepted_and_said_to_have_no_effect(capsys):
    agent("127.0.0.1:1", read_timeout="60", join_timeout="500ms", timeout="900")
    assert "read_timeout: no effect" in capsys.readouterr().err


def test_limits_in_the_form_of_other_launchers_are_not_ignored_silently(capsys, monkeypatch):
    monkeypatch.setenv("RAFTKV_HANG_TIMEOUT", "5m")
    agent("127.0.0.1:1", timeout=900, hang_timeout="5m")
    assert "no effect" not in capsys.readouterr().err
    agent("127.0.0.1:1", timeout="1500")
    said = capsys.readouterr().err
    assert "write join_timeout" in said
    assert "write --rdzv-conf hang_timeout=5m" in said


def test_every_time_takes_a_unit():
    handler = agent("127.0.0.1:1", **{name: "2m" for name, option in OPTIONS.items() if option.type.name == "time"}, embed="no")
    assert (handler._options["store_ttl"], handler._options["join_timeout"]) == (120, 120)


def test_an_agent_whose_cluster_does_not_answer_says_why_and_ends_in_time(nowhere, capsys):
    handler = agent(nowhere, join_timeout="4")
    with pytest.raises(RendezvousConnectionError, match=f"{nowhere}: connection refused"):
        handler.next_rendezvous()
    assert f"raftkv: no endpoint is reachable: {nowhere}: connection refused; trying again for 1 s" in capsys.readouterr().err
    assert handler.shutdown()


def test_a_process_group_whose_cluster_does_not_answer_fails_with_the_reason(nowhere):
    with pytest.raises(dist.DistNetworkError, match=f"{nowhere}: connection refused"):
        next(rendezvous(f"raftkv://{nowhere}/job?rank=0&world_size=1", timedelta(seconds=1)))
    with pytest.raises(dist.DistNetworkError, match="connection refused"):
        Store(Access(nowhere), Namespace("job", "1"), timeout=timedelta(seconds=1))


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ("rank=0&world_size=1&rond=2", "unknown option rond: write round"),
        ("rank=a&world_size=1", "rank=a: write a whole number"),
        ("rank=1&world_size=1", "rank=1: a world of 1 has the ranks 0 to 0"),
    ],
)
def test_a_wrong_address_of_a_process_group_is_refused_by_name(options, said):
    with pytest.raises(ConfigError, match=said):
        next(rendezvous(f"raftkv://127.0.0.1:1/job?{options}"))


def test_who_asks_comes_from_the_environment_where_options_cannot_say_it(monkeypatch, endpoints):
    monkeypatch.setenv("RAFTKV_USER", "system:trainer")
    monkeypatch.setenv("RAFTKV_PASSWORD", "with,comma")
    access = agent("")._membership.access
    assert (access.user, access.password, access.endpoints) == ("system:trainer", "with,comma", "127.0.0.1:2379")
    assert agent("h", user="other", password="p")._membership.access == Access("h", "other", "p")
    monkeypatch.setenv("RAFTKV_ENDPOINTS", endpoints)
    store, rank, world_size = next(rendezvous("raftkv:///environment?rank=0&world_size=1"))
    store.set("a", "1")
    assert (store.get("a"), rank, world_size) == (b"1", 0, 1)
    store.close()


def test_two_agents_with_one_node_name_do_not_both_train(cluster, endpoints):
    first, second = (agent(endpoints, "twins", node="host-1") for _ in range(2))
    first.next_rendezvous()
    world = second.next_rendezvous()
    assert (world.rank, world.world_size) == (0, 1)
    cluster.wait_until(lambda: first.num_nodes_waiting() > 0, "its watch reports that its workers are to stop")
    with pytest.raises(RendezvousStateError, match="give each node a name of its own"):
        first.next_rendezvous()
    first.shutdown()
    assert second.num_nodes_waiting() == 0
    assert second.shutdown()
