"""The repr of clients, and their copies in other processes."""

import copy
import pickle
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from operator import methodcaller

import pytest

from raftkv.client import BlockingClient, Client, TLSConfig
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.errors import ArgumentError
from tests.client.targets import at_etcd, at_raftkv


def test_repr_has_endpoints_and_user_but_no_secret() -> None:
    client = BlockingClient("a:1,b:2", user="job", password="secret", tls=TLSConfig())
    assert repr(client) == "<BlockingClient a:1,b:2 tls user='job'>"
    assert repr(Client("a:1")) == "<Client a:1>"


def test_repr_of_a_closed_client_says_closed() -> None:
    with BlockingClient("a:1") as client:
        pass
    assert repr(client) == "<BlockingClient a:1 closed>"


@pytest.mark.slow
@at_raftkv
def test_a_client_can_be_passed_to_the_processes_of_a_pool(endpoint: str, prefix: str) -> None:
    with BlockingClient(endpoint, timeout=20) as client, ProcessPoolExecutor(2, get_context("spawn")) as pool:
        assert client.healthy()
        puts = [methodcaller("put_if_absent", f"{prefix}{number}", "v") for number in range(4)]
        assert all(done.result() for done in [pool.submit(put, client) for put in puts])
        assert client.range(prefix, prefix=True).count == 4


@at_etcd
async def test_copies_are_independent_clients(endpoint: str) -> None:
    async with Client(endpoint, timeout=20) as client:
        for other in (copy.copy(client), copy.deepcopy(client), pickle.loads(pickle.dumps(client))):
            async with other:
                assert await other.healthy()
        assert await client.healthy()


def test_a_copy_has_the_same_arguments_in_another_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    client = Client("a:1,https://b:2", user="job", password="secret", timeout=7)
    monkeypatch.setenv("RAFTKV_USER", "another")
    monkeypatch.setenv("RAFTKV_CACERT", "/another")
    assert copy.copy(client)._arguments() == client._arguments()


def test_arguments_that_cannot_be_pickled_are_named_in_the_error() -> None:
    def open_channel(endpoint: ServerAddress) -> None: ...

    with pytest.raises(ArgumentError, match="make another Client there"):
        pickle.dumps(Client("a:1", open_channel=open_channel))


def test_repr_of_a_watch_has_its_range_and_revision(endpoint: str, prefix: str) -> None:
    with BlockingClient(endpoint, timeout=20) as client:
        watch = client.watch("job/", prefix=True)
        assert repr(watch) == "<BlockingWatch 'job/'... not open>"
        with watch:
            revision = client.put("job/1", "").header.revision
            next(watch)
            assert repr(watch) == f"<BlockingWatch 'job/'... revision={revision} live>"
        assert repr(watch).endswith("ended>")
    described = [repr(Client("a:1").watch(*keys)) for keys in (("k",), ("a", "c"), (b"\xff", b"\0"))]
    assert described == ["<Watch 'k' not open>", "<Watch 'a'..'c' not open>", r"<Watch b'\xff'... not open>"]


def test_repr_of_a_cache_has_its_size_and_keys_can_be_text(endpoint: str, prefix: str) -> None:
    with BlockingClient(endpoint, timeout=20) as client:
        revision = client.put(f"{prefix}k", "v").header.revision
        with client.tree_cache(prefix) as cache:
            assert repr(cache) == f"<BlockingTreeCache {prefix!r} keys=1 revision={revision}>"
            assert (cache.get(f"{prefix}k"), cache.get("other"), cache.get("other", default=b"-")) == (b"v", None, b"-")
        assert repr(cache).endswith("closed>")


def test_recipes_cannot_be_pickled_and_the_error_names_the_client() -> None:
    with BlockingClient("127.0.0.1:1") as client, pytest.raises(TypeError, match="pickle their client"):
        pickle.dumps(client.queue("q"))
