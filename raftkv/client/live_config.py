"""Settings that follow the cluster, and stay available while it is unreachable.

    open --all settings read--> connected --watch interrupted--> disconnected --watch works again--> connected ...
      `--not read in time--> disconnected

While disconnected, the last known values apply; before the first contact, the defaults.

A forked child follows the cluster from its first read on. With callbacks, a blocking configuration also starts by itself.
"""

import asyncio
import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, suppress
from types import TracebackType
from typing import Any, Self
from weakref import WeakValueDictionary

from raftkv.client import forked, threads
from raftkv.client.blocking_methods import BlockingBlock, blocking, closing
from raftkv.client.loop_thread import ThreadedCallback, close_on_loop
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.errors import ArgumentError, ClientClosedError, ConfigError, InheritedError, RaftKVError
from raftkv.recipes.arguments import check_function
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.signal import call_back, loop_of_child, subscribe
from raftkv.recipes.states import ChangingMapping
from raftkv.recipes.tree_cache import Snapshot, TreeCache
from raftkv.recipes.trouble import Trouble

TRUTHS = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}
WHOLE, NUMBER, TRUTH, JSON = "a whole number", "a number", "true or false", "JSON"
PARSERS: dict[str, Callable[[str], Any]] = {
    WHOLE: int,
    NUMBER: float,
    TRUTH: lambda text: TRUTHS[text.strip().lower()],
    JSON: json.loads,
}
INVALID = (ValueError, KeyError, RecursionError)
FOLLOW_AFTER_FORK_S = 1.0
"""Right after a fork, a child may close its descriptors, apply gevent's patches, or execute another program."""
Changed = Callable[[frozenset[str]], object]
_LOG = ClientLogger("live_config", quiet=False)


class Settings(ChangingMapping[str, str], ABC):
    """String values by name, with methods for other types. Reading makes no call, and any thread may read.

    Raises:
        KeyError: The name has neither a value nor a default.
        ConfigError: The value cannot be converted to the type.
    """

    @abstractmethod
    def _texts(self) -> Mapping[str, str]:
        """All values, as of one revision."""

    def __getitem__(self, name: str) -> str:
        return self._texts()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._texts())

    def _pairs(self) -> Iterable[tuple[str, str]]:
        return self._texts().items()

    def __len__(self) -> int:
        return len(self._texts())

    def get_int(self, name: str) -> int:
        """`8` for "8"."""
        return int(self._parsed(name, WHOLE))

    def get_float(self, name: str) -> float:
        """`0.5` for "0.5"."""
        return float(self._parsed(name, NUMBER))

    def get_bool(self, name: str) -> bool:
        """True for "true", "yes", "on" and "1"; False for "false", "no", "off" and "0"."""
        return bool(self._parsed(name, TRUTH))

    def get_json(self, name: str) -> Any:
        """`[1, 2]` for "[1, 2]"."""
        return self._parsed(name, JSON)

    def _parsed(self, name: str, kind: str) -> Any:
        text = self[name]
        with suppress(*INVALID):
            return PARSERS[kind](text)
        return PARSERS[kind](self._instead_of(name, kind, text))

    @abstractmethod
    def _instead_of(self, name: str, kind: str, text: str) -> str:
        """The text to use instead of an invalid one. Raises ConfigError."""


class LiveConfig(Settings):
    """The keys under a prefix as settings. The rest of a key after the prefix is the name of the setting.

    async with client.live_config("app/", {"workers": 4, "debug": False}) as config:
        config.on_change(lambda names: ...)
        config.get_int("workers")  # 4, until `client.put("app/workers", "8")`
    """

    def __init__(
        self,
        make_cache: Callable[[], TreeCache],
        dispatcher: Callable[[], CallDispatcher],
        defaults: Mapping[str, object],
        timeout_s: float,
        *,
        keep_last_good: bool = False,
    ) -> None:
        """Called by `Client.live_config`."""
        self._make_cache = make_cache
        self._make_dispatcher = dispatcher
        self._dispatcher: CallDispatcher | None = None
        self._defaults = _as_texts(defaults)
        self._current: Mapping[str, str] = self._defaults
        self._timeout_s = timeout_s
        self._cache = make_cache()
        self._prefix = self._cache.prefix
        self._callbacks: dict[object, Changed] = {}
        self._has_read = asyncio.Event()
        self._following: asyncio.Task[None] | None = None
        self._closed = False
        self._keep_last_good = keep_last_good
        self._last_good: dict[str, dict[str, str]] = {}
        """By name and kind, because the type of a setting is known only when it is read."""
        self._warned: set[str] = set()
        self._remember(frozenset(self._defaults))

    def __repr__(self) -> str:
        """Includes the number of settings, and whether they follow the cluster now."""
        state = "connected" if self._is_connected() else "disconnected"
        return f"<{type(self).__name__} {self._prefix.decode(errors='replace')!r} settings={len(self._current)} {state}>"

    @property
    def connected(self) -> bool:
        """Whether the settings are those of the cluster and follow it now."""
        with suppress(InheritedError):
            self._follow_in_child()
        return self._is_connected()

    def _is_connected(self) -> bool:
        if self._dispatcher is None or self._dispatcher.inherited or self._following is None or self._following.done():
            return False
        return self._has_read.is_set() and not self._cache.stale

    def on_change(self, callback: Changed) -> Callable[[], None]:
        """Calls `callback` with the names of the changed settings after each change. Returns a function that stops this.

        `callback` runs on the client's event loop and must not block; it may be a coroutine function.
        """
        check_function("callback", callback, may_be_coroutine_function=True, called_with=("names",))
        self._follow_in_child()
        return subscribe(self._callbacks, callback)

    async def open(self) -> None:
        """Returns when the settings have been read, or after the timeout if the cluster is unreachable."""
        if self._following is not None:
            raise RuntimeError("a live configuration can be opened only once")
        self._dispatcher = self._make_dispatcher()
        self._following = asyncio.get_running_loop().create_task(self._follow())
        await self._catch_up()

    async def _catch_up(self) -> None:
        """Waits until this process has read the settings, at most for the timeout."""
        self._follow_in_child()
        if self._following is not None and not self._closed:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._timeout_s):
                    await self._has_read.wait()

    def _follow_in_child(self) -> None:
        """Starts to follow the cluster in a forked child. Raises InheritedError if that has no running event loop."""
        if self._dispatcher is None or not self._dispatcher.inherited or self._closed:
            return
        loop = loop_of_child("the live configuration", self._following)
        try:
            self._dispatcher = self._make_dispatcher()
        except ClientClosedError:
            self._closed = True
        else:
            self._has_read = asyncio.Event()
            self._following = loop.create_task(self._follow())

    async def close(self) -> None:
        """Stops following the cluster in this process; the values stay."""
        self._closed = True
        if self._following is not None and self._following.get_loop() is asyncio.get_running_loop():
            self._following.cancel()
            await asyncio.wait([self._following])

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def _texts(self) -> Mapping[str, str]:
        self._follow_in_child()
        return self._current

    def _instead_of(self, name: str, kind: str, text: str) -> str:
        problem = f"setting {name!r} must be {kind}, not {text!r}"
        good = self._last_good.get(name, {}).get(kind)
        if good is None:
            raise ConfigError(problem)
        if name not in self._warned:
            self._warned.add(name)
            _LOG.warning("%s; keeping %r", problem, good)
        return good

    def _remember(self, changed: frozenset[str]) -> None:
        """Records for which types the new values are valid."""
        self._warned -= changed
        for name in changed if self._keep_last_good else ():
            if (text := self._current.get(name)) is None:
                self._last_good.pop(name, None)
                continue
            for kind, parse in PARSERS.items():
                with suppress(*INVALID):
                    parse(text)
                    self._last_good.setdefault(name, {})[kind] = text

    async def _follow(self) -> None:
        """Repeats the first read. Once it is open, the cache recovers by itself."""
        name = self._prefix.decode(errors="replace")
        cache = self._cache = self._make_cache()
        trouble = cache._trouble = Trouble(
            _LOG, name, failed="the settings cannot be read", recovered="the settings are current"
        )
        while True:
            try:
                async with cache, aclosing(cache._states(raises_refusal=False)) as states:
                    async for snapshot in states:
                        self._take(snapshot)
            except ClientClosedError:
                return
            except RaftKVError as error:
                trouble.report(error)
            await trouble.pause()

    def _take(self, snapshot: Snapshot) -> None:
        known = {
            key[len(self._prefix) :].decode(errors="replace"): entry.value.decode(errors="replace")
            for key, entry in snapshot.entries.items()
        }
        before, self._current = self._current, {**self._defaults, **known}
        self._has_read.set()
        changed = frozenset(name for name, _ in before.items() ^ self._current.items())
        if changed:
            self._remember(changed)
            for callback in list(self._callbacks.values()):
                call_back(callback, changed)


def _as_texts(defaults: Mapping[str, object]) -> dict[str, str]:
    try:
        return {name: value if isinstance(value, str) else json.dumps(value) for name, value in defaults.items()}
    except (AttributeError, TypeError, ValueError) as error:
        raise ArgumentError(f"defaults must map names to strings or to values of JSON: {error}") from None


class BlockingLiveConfig(BlockingBlock[LiveConfig], Settings):
    """As `LiveConfig`, for `with`. The client's thread follows the cluster."""

    def __init__(self, inner: LiveConfig) -> None:
        super().__init__(inner)
        self._generation = forked.generation()

    open = blocking(LiveConfig.open)
    close = closing(LiveConfig.close)

    @property
    def connected(self) -> bool:
        """Whether the settings are those of the cluster and follow it now."""
        return self._config().connected

    def on_change(self, callback: Changed) -> Callable[[], None]:
        """As `LiveConfig.on_change`, but calls `callback` on a thread of its own: it may block and call the client."""
        check_function("callback", callback, may_be_coroutine_function=True, called_with=("names",))
        _WITH_CALLBACKS[id(self._inner)] = self._inner
        return self._config().on_change(ThreadedCallback(callback))

    def _texts(self) -> Mapping[str, str]:
        return self._config()._current

    def _instead_of(self, name: str, kind: str, text: str) -> str:
        return self._inner._instead_of(name, kind, text)

    def _config(self) -> LiveConfig:
        """The first read in a forked child waits for the current settings, as `open` does."""
        if self._generation != forked.generation():
            close_on_loop(self._inner._catch_up())
            self._generation = forked.generation()
        return self._inner


_WITH_CALLBACKS: WeakValueDictionary[int, LiveConfig] = WeakValueDictionary()


def _follow_after_fork() -> None:
    """A child that relies on callbacks may never read."""
    configs = [config for config in _WITH_CALLBACKS.values() if config._callbacks and not config._closed]

    def follow() -> None:
        threads.Event().wait(FOLLOW_AFTER_FORK_S)
        for config in configs:
            close_on_loop(config._catch_up())

    if configs:
        threads.start(follow, "raftkv-after-fork")


forked.register_at_fork(after_in_child=_follow_after_fork)
