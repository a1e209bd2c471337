"""Combines small requests into batches.

    submit, submit, submit -> the open batch -> is sent when none is in flight -> one response for all

A full batch is sent when fewer than `max_in_flight` are in flight. With `max_in_flight=1` requests are executed in the order of
their submission.

A client that has just got a response usually sends its next request at once. If a batch left without it, the clients would stay
split into groups with a round trip each. So the open batch waits for such clients (`ExpectedClients`), but no longer than the
previous round trip took. A single client never waits.

The ranks of a group cannot go on before all have set their addresses, so a `collective` batch waits longer. The expected clients
may be outside that group, so each such wait that times out halves the limit.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress

MAX_DELAY_S = 0.005
"""Limits the wait for expected clients after a slow round trip, such as one during an election."""
COLLECTIVE_DELAY_S = 0.1


class ExpectedClients:
    """The clients that have got a response, and have not sent their next request."""

    def __init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._since: dict[Hashable, float] = {}
        """The time of each one's response, the latest last."""
        self._changed = asyncio.Event()

    def add(self, client: Hashable) -> None:
        """Call it after a response."""
        self._since[client] = self._now()

    def discard(self, client: Hashable) -> None:
        """Call it before each request, and at the end of the connection."""
        if self._since.pop(client, None) is not None:
            self._changed.set()

    async def wait(self, limit_s: float) -> bool:
        """Waits for the clients whose response is less than `limit_s` old, for at most `limit_s`. Returns whether all have come."""
        oldest = self._now() - limit_s
        if self._any_after(oldest):
            with suppress(TimeoutError):
                async with asyncio.timeout(limit_s):
                    while self._any_after(oldest):
                        self._changed.clear()
                        await self._changed.wait()
        return not self._any_after(oldest)

    def _any_after(self, time: float) -> bool:
        return next(reversed(self._since.values()), time) > time


class RequestBatch[Item, Response]:
    """Requests that are sent together."""

    __slots__ = ("_waiters", "collective", "items", "last", "response", "size")

    def __init__(self) -> None:
        self.items: list[Item] = []
        self.last: dict[bytes, int | None] = {}
        """For each key, the index of its last item; None: callers may not share that item."""
        self.size = 0
        self.collective = False
        self.response: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        self._waiters: list[asyncio.Future[None]] = []

    async def wait(self) -> Response:
        """Returns the response to the batch, or raises the error of sending it. Cancelling one caller does not affect the others."""
        if not self.response.done():
            waiter: asyncio.Future[None] = self.response.get_loop().create_future()
            self._waiters.append(waiter)
            await waiter
        return self.response.result()

    def wake(self) -> None:
        """Wakes the callers, once `response` is done."""
        if not self.response.cancelled():
            self.response.exception()  # otherwise asyncio logs it if no caller waits yet; later callers still get it
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
        self._waiters.clear()


class RequestBatcher[Item, Response]:
    """Makes and sends batches of at most `max_items` and `max_bytes`; a larger item gets a batch of its own."""

    def __init__(
        self,
        send: Callable[[list[Item]], Awaitable[Response]],
        *,
        max_items: int,
        max_bytes: int,
        max_in_flight: int,
        expected: ExpectedClients | None = None,
    ) -> None:
        self._send = send
        self._max_items = max_items
        self._max_bytes = max_bytes
        self._max_in_flight = max_in_flight
        self._filling: deque[RequestBatch[Item, Response]] = deque()
        self._shared: dict[bytes, tuple[RequestBatch[Item, Response], int]] = {}
        """The last shared item of each key in `_filling`."""
        self._in_flight: list[RequestBatch[Item, Response]] = []
        self._added = asyncio.Event()
        self._expected = expected or ExpectedClients()

    def submit(
        self, item: Item, size: int, key: bytes | None = None, *, shared: bool = False, apart: bool = False
    ) -> tuple[RequestBatch[Item, Response], int]:
        """Adds an item to the open batch. Returns the batch, and the item's index in it.

        `shared`: `unsent` returns the item. `apart`: it gets a later batch than the earlier items of its key.
        """
        batch = self._filling[-1] if self._filling else None
        if batch is None or not self._fits(len(batch.items) + 1, batch.size + size) or (apart and key in batch.last):
            batch = self._open_batch()
        place = len(batch.items)
        if key is not None:
            batch.last[key] = place if shared else None
            if shared:
                self._shared[key] = batch, place
        batch.items.append(item)
        batch.size += size
        return batch, place

    def make_room(self, items: int, size: int) -> None:
        """Keeps the next items in one batch, if a batch can hold them. Submit them at once."""
        batch = self._filling[-1] if self._filling else None
        if batch is not None and self._fits(items, size) and not self._fits(len(batch.items) + items, batch.size + size):
            self._open_batch()

    def _fits(self, items: int, size: int) -> bool:
        return items <= self._max_items and size <= self._max_bytes

    def _open_batch(self) -> RequestBatch[Item, Response]:
        self._filling.append(RequestBatch())
        self._added.set()
        return self._filling[-1]

    def unsent(self, key: bytes) -> tuple[RequestBatch[Item, Response], int] | None:
        """Returns the open batch and the index of the key's last item, if that item is in it and is shared.

        The item is executed after this call, so its response is recent enough for the caller too.
        """
        if self._filling and (place := self._filling[-1].last.get(key)) is not None:
            return self._filling[-1], place
        return None

    def unsent_in_any(self, key: bytes) -> tuple[RequestBatch[Item, Response], int] | None:
        """As `unsent`, but also finds a shared item in a full batch. Only for items whose order does not matter."""
        return self._shared.get(key)

    def in_flight(self) -> list[RequestBatch[Item, Response]]:
        """Returns the batches that are sent and have no response yet."""
        return list(self._in_flight)

    async def run(self) -> None:
        """Sends batches until it is cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._send_batches())
            for _ in range(self._max_in_flight - 1):
                tasks.create_task(self._send_full_batches())

    async def _send_batches(self) -> None:
        now = asyncio.get_running_loop().time
        round_trip_s = 0.0
        collective_s = COLLECTIVE_DELAY_S
        while True:
            await self._until_more_than(0)
            is_open = len(self._filling) == 1
            if is_open and self._filling[0].collective and collective_s > MAX_DELAY_S:
                if not await self._expected.wait(collective_s):
                    collective_s /= 2
            elif is_open:
                await self._expected.wait(min(round_trip_s, MAX_DELAY_S))
            sent = now()
            await self._send_first()
            round_trip_s = now() - sent
            await asyncio.sleep(0)  # the callers respond to their clients, which are then expected

    async def _send_full_batches(self) -> None:
        while True:
            await self._until_more_than(1)
            await self._send_first()

    async def _until_more_than(self, batches: int) -> None:
        while len(self._filling) <= batches:
            self._added.clear()
            await self._added.wait()

    async def _send_first(self) -> None:
        batch = self._filling.popleft()
        for key in batch.last:
            if key in self._shared and self._shared[key][0] is batch:
                del self._shared[key]
        self._in_flight.append(batch)
        try:
            response = await self._send(batch.items)
        except asyncio.CancelledError:
            batch.response.cancel()
            raise
        except Exception as error:  # noqa: BLE001 - the callers that wait for the batch get it
            batch.response.set_exception(error)
        else:
            batch.response.set_result(response)
        finally:
            self._in_flight.remove(batch)
            batch.wake()
