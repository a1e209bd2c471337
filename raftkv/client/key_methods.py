"""The client's methods for keys: reads, writes, transactions and updates."""

from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing

from raftkv.client.client_part import ClientPart
from raftkv.client.request import (
    CreateRevision,
    Data,
    ModRevision,
    Order,
    Put,
    SortBy,
    Value,
    as_bytes,
    delete_request,
    is_read,
    put_request,
    range_request,
    txn_request,
)
from raftkv.client.transport.method import (
    COMPACT,
    DELETE_RANGE,
    PUT,
    RANGE,
    RANGE_STREAM_PATH,
    READ_TXN,
    STALENESS_HEADER,
    TXN,
    UPDATE,
)
from raftkv.errors import ArgumentError, ClientClosedError, PermissionDeniedError, RaftKVError
from raftkv.pb import kv, rpc
from raftkv.pb.update import Change, UpdateRequest, UpdateResponse
from raftkv.recipes.arguments import LeaseId, lease_id, whole


class KeyMethods(ClientPart):
    """The part of `Client` for keys."""

    async def put(
        self,
        key: Data,
        value: Data = b"",
        *,
        lease: LeaseId = 0,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
        timeout: float | None = None,
    ) -> rpc.PutResponse:
        """Sets a key.

        Args:
            key: At least one byte.
            value: May be empty.
            lease: A lease or its id; the key is deleted when the lease ends. 0: no lease, also if the key had one before.
            prev_kv: Return the previous key-value pair as well.
            ignore_value: Keep the value and change only the lease.
            ignore_lease: Keep the lease and change only the value.
            timeout: Seconds for this call.

        Raises:
            EmptyKeyError: `key` is empty.
            KeyNotFoundError: With `ignore_value` or `ignore_lease`, if the key does not exist.
            LeaseNotFoundError: The lease does not exist.
            OutcomeUnknownError: The write may or may not have been applied; see the guide on retries.
        """
        request = put_request(key, value, lease=lease, prev_kv=prev_kv, ignore_value=ignore_value, ignore_lease=ignore_lease)
        return await self.call(PUT, request, timeout=timeout)

    async def put_if_absent(self, key: Data, value: Data = b"", *, lease: LeaseId = 0, timeout: float | None = None) -> bool:
        """Sets a key if it does not exist, and returns whether it did. The arguments and errors are those of `put`."""
        return await self.replace(key, value, revision=0, lease=lease, timeout=timeout)

    async def replace(
        self,
        key: Data,
        value: Data,
        *,
        expected: Data | None = None,
        revision: int | None = None,
        lease: LeaseId = 0,
        timeout: float | None = None,
    ) -> bool:
        """Sets an existing key if it has the expected value or revision (compare-and-set), and returns whether it did.

        Args:
            key: At least one byte.
            value: The new value.
            expected: The value that the key must have; None: any.
            revision: The `mod_revision` that the key must have, as returned by `get`; 0: the key must not exist; None: any.
            lease: As in `put`.
            timeout: Seconds for this call.
        """
        compare = [CreateRevision(key) > 0] if revision is None else [ModRevision(key) == whole("revision", revision)]
        if expected is not None:
            compare.append(Value(key) == expected)
        return (await self.txn(compare, [Put(key, value, lease=lease)], timeout=timeout)).succeeded

    async def get(
        self,
        key: Data,
        *,
        revision: int = 0,
        serializable: bool = False,
        max_staleness_ms: int | None = None,
        timeout: float | None = None,
    ) -> kv.KeyValue | None:
        """Returns one key-value pair, or None if the key does not exist. The options are those of `range`."""
        response = await self.range(
            key, revision=revision, serializable=serializable, max_staleness_ms=max_staleness_ms, timeout=timeout
        )
        return response.kvs[0] if response.kvs else None

    async def range(
        self,
        key: Data,
        range_end: Data | None = None,
        *,
        prefix: bool = False,
        from_key: bool = False,
        limit: int = 0,
        revision: int = 0,
        order: Order | None = None,
        sort_by: SortBy | None = None,
        serializable: bool = False,
        max_staleness_ms: int | None = None,
        keys_only: bool = False,
        count_only: bool = False,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
        timeout: float | None = None,
    ) -> rpc.RangeResponse:
        """Returns the keys of a range, as of one revision.

        Args:
            key: The first key.
            range_end: The end of the range, exclusive; None: only `key`.
            prefix: All keys that start with `key`.
            from_key: All keys from `key` on.
            limit: The maximum number of keys; 0: no limit. The response's `more` is true if there are more, its `count` how
                many in total.
            revision: Read as of this revision; 0: the latest.
            order: "ascend" or "descend"; None: ascending by key.
            sort_by: "key", "version", "create", "mod" or "value".
            serializable: The endpoint may use its own data: faster, but possibly stale.
            max_staleness_ms: As `serializable`, but the data may be at most this many milliseconds old (raftkv only).
            keys_only: Do not return the values.
            count_only: Return only the number of keys.
            min_mod_revision: Only keys that were last changed at or after this revision.
            max_mod_revision: Only keys that were last changed at or before this revision.
            min_create_revision: Only keys that were created at or after this revision.
            max_create_revision: Only keys that were created at or before this revision.
            timeout: Seconds for this call.

        Raises:
            CompactedError: `revision` has been compacted.
            FutureRevisionError: `revision` does not exist yet.
        """
        request = range_request(
            key,
            range_end,
            prefix=prefix,
            from_key=from_key,
            limit=limit,
            revision=revision,
            order=order,
            sort_by=sort_by,
            serializable=serializable or max_staleness_ms is not None,
            keys_only=keys_only,
            count_only=count_only,
            min_mod_revision=min_mod_revision,
            max_mod_revision=max_mod_revision,
            min_create_revision=min_create_revision,
            max_create_revision=max_create_revision,
        )
        metadata = (
            () if max_staleness_ms is None else ((STALENESS_HEADER, b"%d" % whole("max_staleness_ms", max_staleness_ms)),)
        )
        return await self.call(RANGE, request, metadata=metadata, timeout=timeout)

    async def range_stream(
        self,
        key: Data,
        range_end: Data | None = None,
        *,
        prefix: bool = False,
        from_key: bool = False,
        limit: int = 0,
        revision: int = 0,
        serializable: bool = False,
        keys_only: bool = False,
        timeout: float | None = None,  # for each part
    ) -> AsyncIterator[rpc.RangeResponse]:
        """Yields the keys of a range in parts, all as of one revision. Neither the node nor the client holds the whole range in memory.

        The arguments are those of `range`, but the timeout covers the wait for each part. Only the last part has `header`, `count`
        and `more`.

        Raises:
            DeadlineExceededError: A part did not arrive in time.
            UnimplementedError: The server is an etcd before 3.7.
            ConnectionBrokenError: The connection broke; start again from the beginning.
        """
        request = range_request(
            key,
            range_end,
            prefix=prefix,
            from_key=from_key,
            limit=limit,
            revision=revision,
            serializable=serializable,
            keys_only=keys_only,
        )
        timeout = self._timeout if timeout is None else timeout
        async with aclosing(self._responses(RANGE_STREAM_PATH, request, timeout=timeout)) as responses:
            async for body in responses:
                yield rpc.RangeStreamResponse.FromString(body).range_response

    async def delete(
        self,
        key: Data,
        range_end: Data | None = None,
        *,
        prefix: bool = False,
        from_key: bool = False,
        prev_kv: bool = False,
        timeout: float | None = None,
    ) -> rpc.DeleteRangeResponse:
        """Deletes the keys of a range (as in `range`). The response has their number and, with `prev_kv`, the deleted pairs."""
        request = delete_request(key, range_end, prefix=prefix, from_key=from_key, prev_kv=prev_kv)
        return await self.call(DELETE_RANGE, request, timeout=timeout)

    async def txn(
        self,
        compare: Iterable[rpc.Compare] = (),
        success: Iterable[rpc.RequestOp] = (),
        failure: Iterable[rpc.RequestOp] = (),
        *,
        timeout: float | None = None,
    ) -> rpc.TxnResponse:
        """Executes `success` if every comparison is true, else `failure`, atomically; see `raftkv.client.request`.

        The response's `succeeded` is true if `success` was executed, and `responses` has one response for each operation.
        """
        request = txn_request(compare, success, failure)
        return await self.call(READ_TXN if is_read(request) else TXN, request, timeout=timeout)

    async def compact(self, revision: int, *, physical: bool = False, timeout: float | None = None) -> rpc.CompactionResponse:
        """Deletes the history before `revision`. With `physical`, returns when it has been deleted from disk."""
        return await self.call(
            COMPACT, rpc.CompactionRequest(revision=whole("revision", revision), physical=physical), timeout=timeout
        )

    async def healthy(self, *, timeout: float | None = None) -> bool:
        """Whether the cluster serves this client: a leader with a quorum responds to a read within the timeout."""
        try:
            await self.range("health", keys_only=True, timeout=timeout)
        except PermissionDeniedError:
            return True  # this, too, is a response of the leader
        except ArgumentError, ClientClosedError:
            raise
        except RaftKVError:
            return False
        return True


# --- updates


class UpdateMethods(ClientPart):
    """The part of `Client` for changes that depend on current values."""

    async def update(
        self, changes: Iterable[Change], *, prefix: Data = b"", lease: LeaseId = 0, timeout: float | None = None
    ) -> UpdateResponse:
        """Applies several changes in order, atomically. A change may depend on the current value. Only raftkv has this method.

        await client.update([Change(kind=Change.ADD, key=b"steps", amount=1), Change(kind=Change.PUSH, key=b"jobs", value=b"x")])

        Args:
            changes: At most 1,024. proto/raftkv/update.proto documents each kind and its result.
            prefix: Prepended to every key.
            lease: The lease of all written keys, or its id; 0: none.
            timeout: Seconds for this call.
        """
        request = UpdateRequest(prefix=as_bytes(prefix), lease=lease_id(lease), changes=changes)
        return await self.call(UPDATE, request, timeout=timeout)
