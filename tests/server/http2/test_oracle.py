"""The same handlers under this server and under grpc.aio: clients see no difference."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import grpc
import pytest

from raftkv.pb.rpc import PutRequest
from raftkv.server.http2 import Hooks
from tests.server.http2.echo import SERVICE, Echo
from tests.server.http2.grpc_oracle import generic_handler
from tests.server.http2.running import LOOPBACK, SECONDS, Client, StartServer

Outcome = tuple[list[PutRequest], grpc.StatusCode, str]
Scenario = Callable[[Client], Any]


def action(key: str = "", value: bytes = b"v", lease: int = 0) -> PutRequest:
    return PutRequest(key=key.encode(), value=value, lease=lease)


def stream(*requests: PutRequest) -> Iterator[PutRequest]:
    return iter(requests)


SCENARIOS: dict[str, Scenario] = {
    "unary": lambda client: client.unary(action(value=b"hello"), timeout=SECONDS),
    "unary, an empty message": lambda client: client.unary(PutRequest(), timeout=SECONDS),
    "unary, a large message": lambda client: client.unary(action(value=bytes(1_500_000)), timeout=SECONDS),
    "unary, an error": lambda client: client.unary(action("fail"), timeout=SECONDS),
    "unary, an error in words": lambda client: client.unary(action("fail with", "für 100 %\n".encode()), timeout=SECONDS),
    "unary, a done future": lambda client: client.future(action(), timeout=SECONDS),
    "unary, a future": lambda client: client.later(action(), timeout=SECONDS),
    "unary, a future's error": lambda client: client.later(action("fail"), timeout=SECONDS),
    "unary, a done future's error": lambda client: client.future(action("fail"), timeout=SECONDS),
    "unary, an error before all": lambda client: client.now(action(), timeout=SECONDS),
    "down": lambda client: client.down(action(lease=5), timeout=SECONDS),
    "down, nothing": lambda client: client.down(action(lease=0), timeout=SECONDS),
    "down, an error at the end": lambda client: client.down(action("fail", lease=3), timeout=SECONDS),
    "down, an error at once": lambda client: client.down(action("fail"), timeout=SECONDS),
    "down, large": lambda client: client.down(action(value=bytes(100_000), lease=30), timeout=SECONDS),
    "up": lambda client: client.up(stream(action(value=b"a"), action(value=b"b")), timeout=SECONDS),
    "up, nothing": lambda client: client.up(stream(), timeout=SECONDS),
    "up, an error": lambda client: client.up(stream(action(), action("fail")), timeout=SECONDS),
    "up, an early response": lambda client: client.up(stream(action("enough"), action()), timeout=SECONDS),
    "up, large": lambda client: client.up(stream(*[action(value=bytes(300_000))] * 10), timeout=SECONDS),
    "both": lambda client: client.both(stream(action(value=b"a"), action(value=b"b")), timeout=SECONDS),
    "both, nothing": lambda client: client.both(stream(), timeout=SECONDS),
    "both, an error": lambda client: client.both(stream(action(), action("fail"), action()), timeout=SECONDS),
    "both, an early end": lambda client: client.both(stream(action(), action("enough"), action()), timeout=SECONDS),
    "both, large": lambda client: client.both(stream(*[action(value=bytes(300_000))] * 10), timeout=SECONDS),
}
LIKE_IN_CODE_ONLY: dict[str, Scenario] = {
    "unary, a crash": lambda client: client.unary(action("crash"), timeout=SECONDS),
    "down, a crash": lambda client: client.down(action("crash", lease=2), timeout=SECONDS),
    "an unknown method": lambda client: client.channel.unary_unary(SERVICE + "Nothing")(b"", timeout=SECONDS),
    "an unknown service": lambda client: client.channel.unary_unary("/no.Thing/Nothing")(b"", timeout=SECONDS),
}


async def outcome_of(scenario: Scenario, address: str) -> Outcome:
    """Returns how a call ends for grpcio's blocking client. That of grpc.aio may report a failed write in place of the status that
    ended the call (`_write` in grpc/aio/_call.py).
    """

    def call() -> Outcome:
        responses: list[PutRequest] = []
        with grpc.insecure_channel(address) as channel:
            try:
                result = scenario(Client(channel))
                for response in result if isinstance(result, Iterator) else [result]:
                    responses.append(response)  # noqa: PERF402 (those before an error count)
            except grpc.RpcError as error:
                return responses, error.code(), error.details()
        return responses, grpc.StatusCode.OK, ""

    return await asyncio.to_thread(call)


@pytest.fixture
async def oracle() -> AsyncIterator[str]:
    """The address of a server of grpc.aio."""
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((generic_handler(Echo().methods()),))
    port = server.add_insecure_port(f"{LOOPBACK}:0")
    await server.start()
    yield f"{LOOPBACK}:{port}"
    await server.stop(None)


@pytest.mark.slow
async def test_responses_codes_and_details_equal_those_of_grpc_aio(start: StartServer, oracle: str) -> None:
    address = (await start()).address
    for name, scenario in SCENARIOS.items():
        assert await outcome_of(scenario, address) == await outcome_of(scenario, oracle), name


async def test_codes_equal_those_of_grpc_aio_where_the_texts_differ(start: StartServer, oracle: str) -> None:
    crashes: list[BaseException] = []
    address = (await start(hooks=Hooks(crashed=lambda method, error: crashes.append(error)))).address
    for name, scenario in LIKE_IN_CODE_ONLY.items():
        responses, code, _ = await outcome_of(scenario, address)
        theirs = await outcome_of(scenario, oracle)
        assert (responses, code) == theirs[:2], name
    assert [type(error) for error in crashes] == [ValueError, ValueError]
