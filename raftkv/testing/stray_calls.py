"""Detects calls that miss the cluster of a test, because their client was created before it, for example at import."""

from collections.abc import Collection
from functools import wraps
from typing import Any
from weakref import WeakSet

import pytest

from raftkv.client import Client
from raftkv.client.blocking import DirectClient
from raftkv.client.transport.method import Method


class StrayCalls:
    """Records unary calls until `patch` is undone. A client that the test creates has its endpoints on purpose, as for a link."""

    def __init__(self, endpoints: Collection[str], patch: pytest.MonkeyPatch) -> None:
        self._endpoints = set(endpoints)
        self._new_clients: WeakSet[Client] = WeakSet()
        self._methods: dict[str, set[str]] = {}
        self._follow_creations(patch)
        self._follow_calls(Client, patch)
        self._follow_calls(DirectClient, patch)

    def lines(self) -> list[str]:
        """One for each other cluster, such as `DeleteRange, Put to 10.0.0.1:2379`."""
        return [f"{', '.join(sorted(methods))} to {endpoints}" for endpoints, methods in self._methods.copy().items()]

    def _follow_creations(self, patch: pytest.MonkeyPatch) -> None:
        original = Client.__init__

        @wraps(original)
        def create(client: Client, *args: Any, **kwargs: Any) -> None:
            original(client, *args, **kwargs)
            self._new_clients.add(client)

        patch.setattr(Client, "__init__", create)

    def _follow_calls(self, kind: type[Client], patch: pytest.MonkeyPatch) -> None:
        original = kind.call

        @wraps(original)
        async def call(caller: Client, method: Method[Any], *args: Any, **kwargs: Any) -> Any:
            client = caller._client if isinstance(caller, DirectClient) else caller  # noqa: SLF001 (it has no endpoints of its own)
            if client not in self._new_clients and self._endpoints.isdisjoint(client.endpoints):
                self._methods.setdefault(",".join(client.endpoints), set()).add(method.path.rpartition("/")[2])
            return await original(caller, method, *args, **kwargs)

        patch.setattr(kind, "call", call)
