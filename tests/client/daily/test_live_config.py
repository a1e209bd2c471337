"""A service with settings in the cluster starts without the cluster, and follows it as soon as it is reachable."""

import asyncio
import queue

import pytest

from raftkv.client import BlockingClient, Client
from raftkv.errors import ConfigError, RaftKVError
from raftkv_chaos.rigs.server_cluster import ServerCluster

LONG_S = 30


def test_settings_follow_the_cluster_and_fall_back_to_defaults(node: ServerCluster) -> None:
    changes: queue.Queue[frozenset[str]] = queue.Queue()
    with BlockingClient(node.endpoints, timeout=LONG_S) as client:
        client.put("app/greeting", "hi")
        with client.live_config("app/", {"greeting": "hello", "workers": 4}, timeout=LONG_S) as config:
            assert config.connected
            assert (config["greeting"], config.get_int("workers")) == ("hi", 4)
            end = config.on_change(changes.put)
            client.put("app/workers", "8")
            assert changes.get(timeout=LONG_S) == {"workers"}
            assert config.get_int("workers") == 8
            client.delete("app/greeting")
            assert changes.get(timeout=LONG_S) == {"greeting"}
            assert dict(config) == {"greeting": "hello", "workers": "8"}
            end()
            assert repr(config) == "<BlockingLiveConfig 'app/' settings=2 connected>"


async def test_settings_are_converted_to_their_types(node: ServerCluster) -> None:
    defaults = {"name": "a", "rate": 0.5, "on": True, "hosts": ["a", "b"], "off": "No", "number": "eight"}
    async with Client(node.endpoints, timeout=LONG_S) as client, client.live_config("typed/", defaults) as config:
        assert config.get("name") == "a"
        assert config.get("absent") is None
        assert (config.get_float("rate"), config.get_bool("on"), config.get_bool("off")) == (0.5, True, False)
        assert config.get_json("hosts") == ["a", "b"]
        with pytest.raises(ConfigError, match="setting 'number' must be a whole number, not 'eight'"):
            config.get_int("number")
        with pytest.raises(KeyError):
            config.get_int("absent")


async def test_a_service_starts_without_the_cluster_and_follows_it_later(node: ServerCluster) -> None:
    changes: asyncio.Queue[frozenset[str]] = asyncio.Queue()
    async with Client(node.endpoints, timeout=LONG_S) as client:
        await client.put("late/workers", "8")
        node.nodes[0].kill()
        async with (
            Client(node.endpoints, timeout=0.2) as service,
            service.live_config("late/", {"workers": 4}, timeout=0.1) as config,
        ):
            assert (config.connected, config.get_int("workers")) == (False, 4)
            config.on_change(changes.put_nowait)
            with pytest.raises(RaftKVError):
                await service.tree_cache("late/").open()  # as every other call
            node.nodes[0].start()
            async with asyncio.timeout(LONG_S):
                assert await changes.get() == {"workers"}
            assert (config.connected, config.get_int("workers")) == (True, 8)

            node.nodes[0].kill()
            async with asyncio.timeout(LONG_S):
                while config.connected:  # noqa: ASYNC110 (said by the connection)
                    await asyncio.sleep(0.01)
            assert config.get_int("workers") == 8
            node.nodes[0].start()
            await client.put("late/workers", "16")
            async with asyncio.timeout(LONG_S):
                await changes.get()
            assert config.get_int("workers") == 16
