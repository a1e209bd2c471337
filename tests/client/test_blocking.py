"""The parts of the blocking client that are not generated from the asyncio client."""

import asyncio
import hashlib
import inspect
import pydoc
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import BlockingClient, Client
from raftkv.errors import ClientClosedError, EmptyKeyError
from tests.client.targets import at_raftkv


def public_methods(kind: type[object]) -> dict[str, inspect.Signature]:
    return {
        name: inspect.signature(member)
        for name, member in inspect.getmembers(kind, inspect.isfunction)
        if not name.startswith("_")
    }


TAKE_A_FUNCTION = {"elect", "elector", "leader_only"}
"""Of which the asyncio client's is a coroutine function; all but its type is the same."""


def test_both_clients_have_the_same_methods_with_the_same_signatures() -> None:
    blocking, plain = public_methods(BlockingClient), public_methods(Client)
    for name in TAKE_A_FUNCTION:
        arguments, others = (list(methods.pop(name).parameters) for methods in (blocking, plain))
        assert arguments == others
    assert [*blocking] == [*plain]
    for name, arguments in blocking.items():
        assert arguments.parameters == plain[name].parameters


def test_help_shows_signatures_of_the_blocking_client() -> None:
    help_of_lock = pydoc.plain(pydoc.render_doc(BlockingClient.lock))
    assert re.search("-> '?BlockingLock", help_of_lock)
    for name in public_methods(BlockingClient):
        assert not re.search(r"\b(async|await)\b", getattr(BlockingClient, name).__doc__ or "no text: await one"), name


def test_both_clients_have_the_same_constructor_arguments() -> None:
    blocking, plain = (inspect.signature(kind.__init__).parameters for kind in (BlockingClient, Client))
    assert dict(blocking) == {name: parameter for name, parameter in plain.items() if name != "open_channel"}


def test_tree_cache_is_a_mapping_with_revisions(endpoint: str, prefix: str) -> None:
    key = f"{prefix}k"
    with BlockingClient(endpoint, timeout=30.0) as client:
        revision = client.put(key, "v").header.revision
        with client.tree_cache(prefix) as cache:
            assert (list(cache), len(cache), key in cache, "other" in cache) == ([key.encode()], 1, True, False)
            assert cache.revision >= cache.entry(key).mod_revision == revision


def test_watch_keeps_the_events_that_an_iteration_has_left(endpoint: str, prefix: str) -> None:
    with BlockingClient(endpoint, timeout=30.0) as client:
        first, second = (client.put(f"{prefix}k", value).header.revision for value in "12")
        with client.watch(f"{prefix}k", start_revision=first) as watch:
            assert (next(watch.events()).kv.value, watch.revision < second) == (b"1", True)
            assert [event.kv.value for event in watch.next(timeout=30.0).events] == [b"2"]


def test_calls_return_responses_and_raise_errors(endpoint: str, prefix: str) -> None:
    with BlockingClient(endpoint, timeout=30.0) as client:
        client.put(f"{prefix}k", "v")
        found = client.get(f"{prefix}k")
        assert found is not None
        assert found.value == b"v"
        with pytest.raises(EmptyKeyError):
            client.put("", "v")


def test_snapshot_is_read_in_pieces_and_can_be_abandoned(endpoint: str) -> None:
    with BlockingClient(endpoint, timeout=20.0) as client:
        *pieces, last = client.snapshot()
        digest = hashlib.sha256(b"".join(piece.blob for piece in pieces)).digest()
        assert digest == last.blob
        for piece in client.snapshot():
            assert piece.blob
            break


def test_closed_client_rejects_calls(endpoint: str) -> None:
    with BlockingClient(endpoint, timeout=30.0) as client:
        client.status()
    with pytest.raises(ClientClosedError):
        client.status()


def test_threads_share_one_client(endpoint: str, prefix: str) -> None:
    with BlockingClient(endpoint, timeout=20.0) as client, ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: client.put(f"{prefix}{number}", str(number)), range(200)))
        assert client.range(prefix, prefix=True, count_only=True).count == 200


async def test_call_inside_a_running_loop_does_not_deadlock(endpoint: str, prefix: str) -> None:
    assert asyncio.get_running_loop()
    with BlockingClient(endpoint, timeout=30.0) as client:
        client.put(f"{prefix}k", "v")
        assert client.get(f"{prefix}k") is not None


def test_clients_of_a_process_share_one_thread(endpoint: str) -> None:
    with BlockingClient(endpoint, timeout=30.0) as first, BlockingClient(endpoint, timeout=30.0) as second:
        first.status()
        second.status()
        assert sum(thread.name == "raftkv-client" for thread in threading.enumerate()) == 1


EXITS = {
    "after closing": "client.close()",
    "without closing": "",
    "with a call under way": """
import threading
threading.Thread(target=lambda: stalled.put("k", timeout=60.0), daemon=True).start()
while not stalled._inner._dispatcher:
    pass
""",
}


@at_raftkv
@pytest.mark.parametrize("ending", EXITS)
def test_process_ends_without_output(endpoint: str, ending: str) -> None:
    program = f"""
from raftkv.client import BlockingClient
client = BlockingClient({endpoint!r}, timeout=30.0)
stalled = BlockingClient("127.0.0.1:1")
client.status()
{EXITS[ending]}
print("done")
"""
    command = [sys.executable, "-W", "error", "-c", program]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (result.stdout, result.returncode) == ("done\n", 0)
    assert "Warning" not in result.stderr
