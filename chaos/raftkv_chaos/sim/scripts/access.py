"""Scripts for the way to the cluster: endpoints, variables, TLS, tokens, and servers that are not raftkv."""

import asyncio
import copy
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from raftkv import errors
from raftkv.client import Client, Leadership, TLSConfig
from raftkv.client.environment import wait_until_reached
from raftkv_chaos.sim.machine.tls import certificates
from raftkv_chaos.sim.scripts.script import TTL_S, Stage, eventually, raises, same

SPELLINGS: dict[str, tuple[Any, ...]] = {
    "n1:2379": ("n1", "N1:2379", "http://n1:2379/"),
    "n1:1,n2:2": (" n1:1, n2:2,", ["n1:1", "n2:2", "n1:1"]),
    "[::1]:2379": ("[::1]",),
    "[::1]:1,[::2]:2379": ("[::1]:1,[::2]",),
    "localhost:1": (":1",),
}
MISTAKES = (
    *("", "unix:///run/kv", "n1=http://n1:2380", "tcp://n1", "root:secret@n1", "n1/v3", "::1:2379", "1:2:3", "2379", "n1:0"),
    *("n!1", "1.2.3", "[n1%]", "[[n1]", "n1;n2", b"n1"),
)
VARIABLES = ("ENDPOINTS", "USER", "PASSWORD", "CACERT", "CERT", "KEY", "TRANSPORT")


async def endpoints(stage: Stage) -> None:
    """Every spelling means the same servers, also in a copy. A mistake gets one line with the correct form, and no password."""
    for meaning, spellings in SPELLINGS.items():
        same(",".join(copy.copy(stage.connect(stage.rng.choice(spellings))).endpoints), meaning)
    for mistake in stage.rng.sample(MISTAKES, 5):
        with raises(errors.ConfigError, ": write "):
            stage.connect(mistake)
    with raises(errors.ConfigError, "'...@n1'"):
        stage.connect("root:secret@n1")
    with raises(errors.ConfigError, "one HOST:PORT"):
        await stage.client.status("n1,n2")
    with raises(errors.ConfigError, "16 bytes"):
        stage.connect("n1", client_id=b"short")


def _from_environment(stage: Stage, arguments: dict[str, Any], **variables: object) -> Client:
    with patch.dict(os.environ, {f"RAFTKV_{name}": str(variables.get(name, "")) for name in VARIABLES}):
        return stage.connect(None, transport=None, **arguments)


async def environment(stage: Stage) -> None:
    """Arguments override variables, and the client that results reaches the cluster."""
    user = stage.rng.choice(({"USER": "ann:secret"}, {"USER": "ann", "PASSWORD": "secret\n"}))
    same(repr(_from_environment(stage, {"user": "bob"}, **user)), "<Client 127.0.0.1:2379 user='bob'>")
    client = _from_environment(stage, {}, ENDPOINTS=' "raftkv"\r\n', **user)
    same((repr(client), client._password), ("<Client raftkv:2379 user='ann'>", "secret"))
    with raises(errors.ConfigError, "RAFTKV_CERT"):
        _from_environment(stage, {}, KEY="user.key.pem")
    with raises(errors.ConfigError, "write builtin or grpcio"):
        _from_environment(stage, {}, TRANSPORT="grpc")
    with raises(errors.ConfigError, "grpcio always verifies"):
        _from_environment(stage, {"tls": TLSConfig(verify=False)}, TRANSPORT="grpcio")
    with raises(errors.ConfigError, "http contradicts"):
        _from_environment(stage, {"tls": TLSConfig(verify=False)}, ENDPOINTS="http://n1")
    await wait_until_reached(client, timeout=inf)
    with raises(errors.ConnectError, "nowhere:2379"):
        await wait_until_reached(stage.connect("nowhere"), timeout=4.0)


async def _is_advised(client: Client, advice: str) -> None:
    """The client never connects, and in the end its error has the advice."""

    async def has_advice() -> bool:
        with raises(errors.ConnectError) as caught:
            await client.get("key")
        return advice in str(caught[0])

    await eventually(has_advice, expected=True)


async def tls(stage: Stage) -> None:
    """A client with a wrong certificate, authority or protocol learns what to change. It uses a renewed certificate."""
    made, secure = certificates(), stage.proxy(tls=certificates().server)[1]
    trusted, other = made.folder / "trusted", made.folder / "other"
    good: Any = {"ca_file": trusted / "ca.pem", "cert_file": trusted / "user.pem", "key_file": trusted / "user.key.pem"}
    mistakes: tuple[tuple[str, dict[str, Any] | None, str], ...] = (
        (secure, {"ca_file": other / "ca.pem"}, "name its authority"),
        (secure, {"server_name": "n1"}, "not valid for 'n1'"),
        (secure, {"cert_file": None, "key_file": None}, "requires a client certificate"),
        (secure, None, "speaks TLS: write https://"),
        (stage.proxy(tls=made.without_http2)[1], {}, "no gRPC server listens there"),
        (stage.proxy(is_grpc=False)[1], None, "no gRPC server listens there"),
        (stage.proxy()[1], {}, "speaks plain text: write http://"),
    )
    for endpoint, changed, advice in stage.rng.sample(mistakes, 2):
        config = None if changed is None else TLSConfig(**good | changed)
        await _is_advised(stage.connect(endpoint, tls=config, wait_for_ready=False), advice)
    with raises(errors.ConfigError, "no private key"):
        stage.connect(secure, tls=TLSConfig(**good | {"key_file": None}))
    link = Path(stage.enter_context(TemporaryDirectory())) / "current"
    link.symlink_to(other)
    config = TLSConfig(ca_file=trusted / "ca.pem", cert_file=link / "user.pem", key_file=link / "user.key.pem")
    client = stage.connect(secure, tls=config, wait_for_ready=False)
    await _is_advised(client, "does not accept this client's certificate")
    link.unlink()
    await _is_advised(client, "does not accept this client's certificate")
    link.symlink_to(trusted)
    await eventually(client.healthy, expected=True)


async def tokens(stage: Stage) -> None:
    """Calls and streams that are rejected for an old token are repeated with a new one, but not for ever."""
    proxy, endpoint = stage.proxy()
    client, key = stage.connect(endpoint, user="ann", password="secret"), stage.name  # noqa: S106 (no cluster has it)
    for method in ("Put", "Watch", "LeaseKeepAlive", "RangeStream"):
        proxy.rejections[method] = [errors.InvalidAuthTokenError()] * stage.rng.choice((1, 2, 3))
    async with client.watch(key) as watch:
        await asyncio.gather(client.put(key, "1"), client.put(f"{key}/", ""))
        with suppress(errors.WatchCompactedError):  # another script compacts
            same((await anext(watch.events())).kv.version, 1)
    same((await client.lease_keep_alive(await client.lease_grant(TTL_S))).TTL, TTL_S)
    proxy.rejections["Put"] = [errors.InvalidAuthTokenError()] * 100
    with raises(errors.InvalidAuthTokenError):
        await client.put(key, "2")
    same((await stage.other.range(key)).kvs[0].value, b"1")
    proxy.rejections["Authenticate"] = [errors.AuthFailedError()] * 100
    with raises(errors.AuthFailedError):
        await stage.connect(endpoint, user="ann").watch(key).open()


async def rejected_streams(stage: Stage) -> None:
    """An error that every member would send ends the call. The program does not wait for ever."""
    proxy, endpoint = stage.proxy()
    client, job = stage.connect(endpoint), stage.name
    calls: dict[str, tuple[Callable[[], Awaitable[object]], ...]] = {
        "Watch": (client.watch(job).open, lambda: anext(client.rendezvous(job).watch())),
        "WatchSteps": (lambda: anext(client.rendezvous(job).watch_steps()),),
        "LeaseKeepAlive": (lambda: client.lease_keep_alive(1),),
        "Snapshot": (lambda: anext(client.snapshot()),),
    }
    for method, its_calls in calls.items():
        proxy.rejections[method] = [errors.PermissionDeniedError()] * 100
        for call in its_calls:
            with suppress(errors.ConnectError, errors.ConnectionBrokenError), raises(errors.PermissionDeniedError):
                await call()
    proxy.rejections["MemberRemove"] = [errors.UnhealthyClusterError()] * 100
    with raises(errors.UnhealthyClusterError):
        await client.member_remove(1)


async def unreachable(stage: Stage) -> None:
    """Without a cluster, calls raise ConnectError, and settings have their defaults."""
    client = stage.connect("nowhere", timeout=0.3, wait_for_ready=stage.rng.choice((True, False)))
    for call in (client.watch("key").open, lambda: client.lease_keep_alive(1), lambda: client.elect("x", Leadership.verify)):
        with raises((errors.ConnectError, errors.DeadlineExceededError)):
            await call()
    async with client.live_config("x/", {"n": 1}, timeout=0.1) as config, client.elector("x") as elector:
        await asyncio.sleep(2.0)
        same((config.get_int("n"), config.connected, elector.is_leader), (1, False, False))


async def etcd(stage: Stage) -> None:
    """Without request ids, a write is applied once or reported as unknown. Recipes work without raftkv's services."""
    client, known, unknown = stage.connect(stage.proxy(as_etcd=True)[1]), 0, 0
    for _ in range(10):
        try:
            await client.put(stage.name, "")
            known += 1
        except errors.OutcomeUnknownError:
            unknown += 1
    applied = sum(each.version for each in (await stage.other.range(stage.name)).kvs)
    same(applied, min(max(applied, known), known + unknown))
    lock = client.lock(stage.name, ttl=TTL_S)
    async with lock as held:
        same([(each.key, each.host) for each in await lock.contenders()], [(held.key, None)])
