"""Passwords as bcrypt hashes. Hashing is slow by design, so one thread does it, with a bounded queue: a flood of wrong
passwords costs at most one core and delays no other request.

Checking takes as long for a user that does not exist as for one that does, so the response time does not reveal user names.
"""

import asyncio
from base64 import b64encode
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import bcrypt

from raftkv.errors import RequestError, TooManyRequestsError
from raftkv.server.threads import block_sigusr1

DEFAULT_COST = 10
MAX_PASSWORD_BYTES = 72
"""bcrypt's limit. It would silently ignore further bytes."""
MAX_WAITING = 64
"""Hashes that may wait for the thread: three seconds of work at the default cost."""


class PasswordTooLongError(RequestError):
    """Raised above bcrypt's limit, with etcd's text and code."""

    text = "bcrypt: password length exceeds 72 bytes"


class PasswordHasher:
    """Creates and checks hashes."""

    def __init__(self, cost: int = DEFAULT_COST) -> None:
        self._cost = cost
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="bcrypt", initializer=block_sigusr1)
        self._waiting = 0
        self._dummy_hash: bytes | None = None
        """A hash that no password matches, of the same cost as all others."""

    async def hash(self, password: str) -> str:
        """Returns the hash in base64, as requests contain it.

        Raises:
            PasswordTooLongError: the password has more than 72 bytes.
            TooManyRequestsError: the queue is full.
        """
        secret = password.encode()
        if len(secret) > MAX_PASSWORD_BYTES:
            raise PasswordTooLongError
        return b64encode(await self._run_in_thread(lambda: bcrypt.hashpw(secret, bcrypt.gensalt(self._cost)))).decode()

    async def matches(self, password: str, hashed: bytes) -> bool:
        """Returns whether the password has this hash. An empty `hashed` matches nothing, and takes as long.

        Raises:
            TooManyRequestsError: the queue is full.
        """
        secret = password.encode()
        matching = await self._run_in_thread(lambda: self._check(secret[:MAX_PASSWORD_BYTES], hashed))
        return matching and len(secret) <= MAX_PASSWORD_BYTES

    def start(self) -> None:
        """Starts the thread before its first use, when the limit of threads may be reached."""
        self._thread.submit(bool)

    def stop(self) -> None:
        """Ends the thread and drops the queue."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _check(self, secret: bytes, hashed: bytes) -> bool:
        if self._dummy_hash is None:
            self._dummy_hash = bcrypt.hashpw(b"", bcrypt.gensalt(self._cost))
        try:
            matching = bcrypt.checkpw(secret, hashed or self._dummy_hash)
        except ValueError:  # not a bcrypt hash: another program wrote it
            return False
        return matching and bool(hashed)

    async def _run_in_thread[T](self, work: Callable[[], T]) -> T:
        if self._waiting >= MAX_WAITING:
            raise TooManyRequestsError
        self._waiting += 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, work)
        finally:
            self._waiting -= 1
