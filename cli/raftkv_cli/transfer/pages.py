"""Reads ranges in pages of bounded size."""

from collections.abc import AsyncGenerator
from copy import copy
from dataclasses import dataclass
from functools import partial

from raftkv.errors import Code, RequestError
from raftkv.pb import rpc
from raftkv.recipes.reads import Read
from raftkv_cli.rate_quota import within_rate_quota

TOO_MUCH = (Code.RESOURCE_EXHAUSTED, Code.DEADLINE_EXCEEDED)
"""After these errors a read is repeated with fewer keys, because the size of values is unknown before."""
FIRST_PAGE_KEYS = 32
"""Even with values at the default request limit, the response is within the client's limit of 64 MiB."""
SAMPLE_KEYS = 500
"""The size of a larger page is estimated, because protobuf encodes a message to measure it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PageSize:
    """The size that pages aim at."""

    keys: int
    bytes: int
    growth: int
    """A page has at most so many times the keys of the one before."""


SMALL_PAGES = PageSize(keys=2000, bytes=4 * 1024 * 1024, growth=2)
LARGE_PAGES = PageSize(keys=100_000, bytes=16 * 1024 * 1024, growth=32)
"""Few requests: each counts against a rate quota, and etcd visits all remaining keys for each."""


class PagedReader:
    """The API limits a page in keys, not in bytes. So the size of each page sets the limit of the next."""

    def __init__(self, read: Read, size: PageSize = SMALL_PAGES, *, fails_fast: bool = False) -> None:
        """`fails_fast`: a timeout of the first page is final, so a cluster that is down costs only one timeout."""
        self._fails_fast = fails_fast
        self._read = read
        self._size = size
        self._bytes = size.bytes
        self._limit = FIRST_PAGE_KEYS

    async def pages(self, whole: rpc.RangeRequest) -> AsyncGenerator[rpc.RangeResponse]:
        """Yields at least one page of a request that sorts by key. Without a revision, all are read at that of the first.

        The first page has the `count` of the whole request, and the last one its `more`.
        """
        request, size, keys = copy(whole), self._size, 0
        while True:
            request.limit = min(self._limit, whole.limit - keys) if whole.limit else self._limit
            try:
                page = await within_rate_quota(partial(self._read, request))
            except RequestError as error:
                is_final = error.code == Code.DEADLINE_EXCEEDED and not keys and self._fails_fast
                if error.code not in TOO_MUCH or request.limit == 1 or is_final:
                    raise
                self._limit = 1
                if error.code == Code.DEADLINE_EXCEEDED:  # otherwise each full page on a slow link would cost a timeout
                    self._bytes //= 4
                continue
            request.revision = request.revision or page.header.revision
            if page.kvs:
                sample = page.kvs[:: 1 + len(page.kvs) // SAMPLE_KEYS]
                fitting = len(sample) * self._bytes // sum(each.ByteSize() for each in sample)
                self._limit = max(1, min(fitting, size.growth * self._limit, size.keys))
            keys += len(page.kvs)
            yield page
            if not page.more or keys == whole.limit:
                return
            if request.sort_order == rpc.RangeRequest.DESCEND:
                request.range_end = page.kvs[-1].key
            else:
                request.key = page.kvs[-1].key + b"\0"
