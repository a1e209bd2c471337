"""Reads from the old cluster."""

from collections.abc import Sequence

from raftkv.client import Client
from raftkv.client.recipe_methods import TimeLimitedKV
from raftkv.client.request import Get
from raftkv.errors import RequestError
from raftkv.pb import kv, rpc
from raftkv.recipes.requests import txn
from raftkv_cli.migration.plan import KeyRevisions
from raftkv_cli.transfer.pages import TOO_MUCH

PAGE_KEYS = 5000
VALUES_AT_ONCE = 64


class SourceCluster:
    """Reads from an etcd or raftkv cluster."""

    def __init__(self, client: Client) -> None:
        self.client = client

    async def now(self) -> rpc.ResponseHeader:
        """Returns the header with the cluster id and the current revision."""
        return (await self.client.range(b"\0", limit=1, keys_only=True)).header

    async def keys(self, revision: int) -> list[KeyRevisions]:
        """Returns all keys at a revision, without their values."""
        found: list[KeyRevisions] = []
        first = b"\0"
        while True:
            page = await self.client.range(first, from_key=True, revision=revision, limit=PAGE_KEYS, keys_only=True)
            found += [KeyRevisions(one.key, one.create_revision, one.mod_revision) for one in page.kvs]
            if not page.more:
                return found
            first = page.kvs[-1].key + b"\0"

    async def values(self, keys: Sequence[bytes], revision: int) -> dict[bytes, kv.KeyValue]:
        """Returns keys with their values at a revision."""
        found: dict[bytes, kv.KeyValue] = {}
        for first in range(0, len(keys), VALUES_AT_ONCE):
            found |= await self._read(keys[first : first + VALUES_AT_ONCE], revision)
        return found

    async def _read(self, keys: Sequence[bytes], revision: int) -> dict[bytes, kv.KeyValue]:
        """Reads as the recipes do, because a timeout or Ctrl-C during a read-only transaction can crash etcd."""
        try:
            response = await TimeLimitedKV(self.client).txn(txn([], [Get(key, revision=revision) for key in keys]))
        except RequestError as error:
            if error.code not in TOO_MUCH or not (half := len(keys) // 2):
                raise
            return await self._read(keys[:half], revision) | await self._read(keys[half:], revision)
        return {one.key: one for each in response.responses for one in each.response_range.kvs}
