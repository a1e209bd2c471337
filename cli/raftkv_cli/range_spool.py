"""Reads the whole range of `get` before the first key is printed.

So a slow reader of the output cannot lose the revision to a compaction, and a read that fails prints nothing.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from functools import partial
from itertools import batched
from tempfile import SpooledTemporaryFile
from typing import TYPE_CHECKING

import click

from raftkv.errors import CompactedError, FutureRevisionError, QuotaExceededError, RangeTooLargeError
from raftkv.pb import kv, rpc
from raftkv_cli.cli_context import CliContext
from raftkv_cli.options.request_arguments import RangeArguments

if TYPE_CHECKING:
    from raftkv.client import Client

MEMORY_BYTES = 64 * 1024 * 1024
"""A larger range needs a temporary file."""
BATCH_KEYS = 256
"""Formatted at once. Their text stays in the CPU's cache."""
PAGED_ATTEMPTS = 2
"""If each loses its revision, a single request follows, which no compaction can interrupt."""


class RangeSpool:
    """A range response of any size. Close it after use."""

    def __init__(self) -> None:
        self.summary = rpc.RangeResponse()
        """All fields except `kvs`."""
        self.keys = 0
        self._file = SpooledTemporaryFile(MEMORY_BYTES)  # noqa: SIM115 - see `close`
        self._sizes: list[int] = []
        self._last = rpc.RangeResponse()
        """The newest part. It is not in the file, so a single response is never copied."""

    def close(self) -> None:
        """Deletes the temporary file."""
        with suppress(OSError):  # it writes the buffer first, which fails again on a full disk
            self._file.close()

    def read(self, cli: CliContext, arguments: RangeArguments, max_staleness_ms: int | None) -> None:
        """Reads in pages, unless the server must sort the whole range, or the response has at most one key."""
        from raftkv.client.request import range_request
        from raftkv.client.transport.method import RANGE, STALENESS_HEADER

        request = range_request(**arguments)
        metadata = () if max_staleness_ms is None else ((STALENESS_HEADER, b"%d" % max_staleness_ms),)

        async def read_pages(client: Client) -> None:
            from raftkv_cli.transfer.pages import LARGE_PAGES, PagedReader

            reader = PagedReader(partial(client.call, RANGE, metadata=metadata), LARGE_PAGES, fails_fast=True)
            await self.fill(reader.pages(request))

        if request.range_end and not request.count_only and request.sort_target == rpc.RangeRequest.KEY:
            for _ in range(PAGED_ATTEMPTS):
                try:
                    cli.paging().call(read_pages)
                except CompactedError, FutureRevisionError:  # the latter: a serializable read has moved to a member that lags
                    if request.revision:
                        raise
                    self._clear()
                except QuotaExceededError:
                    # A later page may begin below a tenant's prefix, whose quota the whole range does not use.
                    self._clear()
                    break
                else:
                    return
        try:
            self._add(cli.call(lambda client: client.call(RANGE, request, metadata=metadata)))
        except RangeTooLargeError as error:
            if request.sort_target == rpc.RangeRequest.KEY:
                raise
            raise click.ClickException(
                "the range is too large for one response, which --sort-by needs: omit --sort-by, "
                "or raise --max-range-bytes on the members"
            ) from error

    async def fill(self, parts: AsyncIterator[rpc.RangeResponse]) -> None:
        """Takes pages, or the parts of a stream."""
        async for part in parts:
            self._add(part)

    def batches(self) -> Iterator[tuple[kv.KeyValue, ...]]:
        """Yields all pairs in order. No batch is empty."""
        self._file.seek(0)
        for size in self._sizes:
            yield from batched(rpc.RangeResponse.FromString(self._file.read(size)).kvs, BATCH_KEYS, strict=False)
        yield from batched(self._last.kvs, BATCH_KEYS, strict=False)

    def _add(self, part: rpc.RangeResponse) -> None:
        if part.HasField("header") and not self.summary.HasField("header"):  # the first page, or the last part of a stream
            self.summary = rpc.RangeResponse(header=part.header, count=part.count)
        self.summary.more = part.more
        self.keys += len(part.kvs)
        try:
            self._sizes.append(self._file.write(self._last.SerializeToString()))
            self._file.flush()
        except OSError as error:
            raise click.ClickException(
                f"cannot keep the range in a temporary file: {error.strerror}; set TMPDIR to a directory with room for it"
            ) from error
        self._last = part

    def _clear(self) -> None:
        self._file.seek(0)
        self._sizes.clear()
        self.summary, self._last, self.keys = rpc.RangeResponse(), rpc.RangeResponse(), 0
