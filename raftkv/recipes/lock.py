"""Fair locks, which clients get in the order of their requests: `Lock`, and `ReadWriteLock` for many readers or one writer."""

from raftkv.recipes import arguments, key_names
from raftkv.recipes.acquisition import Acquirable, take_turn
from raftkv.recipes.arguments import DEFAULT_TTL_S
from raftkv.recipes.held import Held, describe
from raftkv.recipes.name_conflicts import READERS, WRITERS, marked
from raftkv.recipes.session import Session
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.waiters import Waiters, WaitingFor


class Lock(Acquirable[Held]):
    """A mutual exclusion lock.

    The locks of etcd's clients and of `etcdctl lock` with the same name exclude it, and wait in the same queue.
    `Client.lock` describes the arguments.
    """

    def _new_key(self, session: Session) -> bytes:
        return session.key(self._prefix)

    async def _acquire(self, session: Session, *, blocking: bool, waiting_for: WaitingFor) -> Held:
        key = self._new_key(session)
        place = await take_turn(session, self.name, key, self._ahead, blocking=blocking, waiting_for=waiting_for)
        return Held(self.name, session, place)


# --- readers and writers


class _ReaderOrWriter(Lock):
    """Common to `ReadLock` and `WriteLock`."""

    _KIND = key_names.READ_WRITE
    _FOLDER: bytes
    """Where its keys are, below the name."""

    def _new_key(self, session: Session) -> bytes:
        return marked(session.key(self._prefix + self._FOLDER))

    @property
    def _identity(self) -> object:
        return ReadWriteLock, self.name

    @property
    def _line_of_all(self) -> Waiters:
        return Waiters(self._prefix + ReadLock._FOLDER, self._prefix + WriteLock._FOLDER)


class ReadLock(_ReaderOrWriter):
    """Held together with other readers."""

    _FOLDER = READERS

    @property
    def _ahead(self) -> Waiters:
        return Waiters(self._prefix + WriteLock._FOLDER)


class WriteLock(_ReaderOrWriter):
    """Held alone."""

    _FOLDER = WRITERS

    @property
    def _ahead(self) -> Waiters:
        return self._line_of_all


class ReadWriteLock:
    """A lock for many readers or one writer. Readers do not overtake a waiting writer.

    Readers and writers wait in one queue. A reader waits for the writers before it, a writer for all readers and writers before it.

    Args:
        name: The name of the lock.
        ttl: Seconds after which a holder that died or was disconnected loses it.
    """

    def __init__(self, sessions: Sessions, name: str | bytes, *, ttl: float = DEFAULT_TTL_S) -> None:
        self._sessions = sessions
        self.name = arguments.text(name)
        self._ttl = arguments.ttl("ttl", ttl)

    def __repr__(self) -> str:
        return describe(self, self.name, f"ttl={self._ttl:g}s")

    def read(self, *, timeout: float | None = None, blocking: bool = True, stop_timeout: float | None = None) -> ReadLock:
        """The lock for reading, for `async with`: held together with other readers. The arguments are those of a `Lock`."""
        return ReadLock(self._sessions, self.name, ttl=self._ttl, timeout=timeout, blocking=blocking, stop_timeout=stop_timeout)

    def write(self, *, timeout: float | None = None, blocking: bool = True, stop_timeout: float | None = None) -> WriteLock:
        """The lock for writing, for `async with`: held alone. The arguments are those of a `Lock`."""
        return WriteLock(
            self._sessions, self.name, ttl=self._ttl, timeout=timeout, blocking=blocking, stop_timeout=stop_timeout
        )
