"""Reads ranges in pages of bounded size."""

from collections.abc import AsyncGenerator
from functools import partial

from raftkv.client import Client
from raftkv.errors import RequestError
from raftkv.pb import rpc
from raftkv_cli.migration.source import TOO_MUCH
from raftkv_cli.rate_quota import within_rate_quota

FIRST_PAGE_KEYS = 32
"""Even with values at the default request limit, the response is within the client's limit of 64 MiB."""
MAX_PAGE_KEYS = 2000
PAGE_BYTES = 4 * 1024 * 1024


class PagedReader:
    """The API limits a page in keys, not in bytes. So the size of each page sets the limit of the next."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._limit = FIRST_PAGE_KEYS

    async def pages(self, first: bytes, end: bytes, revision: int = 0) -> AsyncGenerator[rpc.RangeResponse]:
        """Yields at least one page. All are read at `revision`; 0: at that of the first page."""
        while True:
            try:
                page = await within_rate_quota(partial(self._client.range, first, end, limit=self._limit, revision=revision))
            except RequestError as error:
                if error.code not in TOO_MUCH or self._limit == 1:
                    raise
                self._limit = 1
                continue
            revision = revision or page.header.revision
            if page.kvs:
                fitting = len(page.kvs) * PAGE_BYTES // page.ByteSize()
                self._limit = max(1, min(fitting, 2 * self._limit, MAX_PAGE_KEYS))
            yield page
            if not page.more:
                return
            first = page.kvs[-1].key + b"\0"
