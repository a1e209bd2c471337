"""The files that a load needs, and the wait for them.

A mount with a write-back cache shows the files of another node seconds later, in any order, or never if that node dies. So the listing
of one node does not show which files a checkpoint has.
"""

import os
import posixpath
import re
import time
from collections.abc import Callable, Iterable, Iterator

from raftkv._runtime.clock import Clock, SystemClock
from raftkv._runtime.setting_text import duration_s
from raftkv.errors import ConfigError
from raftkv.training import storage

STORAGE_TIMEOUT = "RAFTKV_STORAGE_TIMEOUT"
DEFAULT_TIMEOUT = "10s"
"""Twice rclone's default delay before an upload."""
UPLOAD_TIMEOUTS = 6
"""Keeping a save for its upload costs only space, so that lasts this many timeouts."""
POLL_S = 0.25
METADATA = ".metadata"
"""torch.distributed.checkpoint writes it last."""
SHARD_SUFFIX = ".distcp"
"""Only the metadata shows which of these a load needs: a rank without values writes an empty one."""
TRAINER_STATE = "trainer_state.json"
"""Hugging Face's Trainer writes it last."""
DIGESTS = "raftkv-digests.json"
LOADED_BY_ALL = re.compile(
    r"""
      (.*/)?(\.metadata|__\d+_\d+\.distcp)
    | trainer_state\.json | optimizer\.pt | scheduler\.pt
    | (pytorch_|adapter_)?model(-\d+-of-\d+)?\.(safetensors|bin)(\.index\.json)?
    """,
    re.VERBOSE,
)
"""The files of torch and of the Trainer that any worker's load may read. A program may add others, such as an export."""
_PICKLED_SHARD = re.compile(rb"\x8c.(__\d+_\d+\.distcp)\x94", re.DOTALL)
"""A whole string, between the opcodes SHORT_BINUNICODE and MEMOIZE. Unpickling needs torch, and many seconds in a large world."""


class Wait:
    """The waits of a process. After one has timed out it waits no more, so files that never arrive delay it only once."""

    def __init__(self, clock: Clock | None = None, sleep: Callable[[float], None] = time.sleep) -> None:
        """Raises ConfigError for an invalid timeout."""
        text = os.environ.get(STORAGE_TIMEOUT) or DEFAULT_TIMEOUT
        seconds = duration_s(text, bare="s")
        if seconds is None:
            raise ConfigError(f"{STORAGE_TIMEOUT}={text}: write seconds, such as 30, or a time with a unit, such as 5m")
        self._configured_s = self._timeout_s = seconds
        self._clock = clock or SystemClock()
        self._sleep = sleep

    def start_timer(self) -> Callable[[], bool]:
        """For an upload that nothing waits for. The result returns whether it is overdue."""
        deadline = self._clock.now() + UPLOAD_TIMEOUTS * self._configured_s
        return lambda: self._clock.now() >= deadline

    def attempts(self, on_wait: Callable[[float], None] = lambda _: None) -> Iterator[None]:
        """Yields at once, and again after each pause. `on_wait` gets the timeout before the first pause."""
        yield
        deadline = self._clock.now() + self._timeout_s
        if self._timeout_s > 0:
            on_wait(self._timeout_s)
        while self._clock.now() < deadline:
            self._sleep(POLL_S)
            yield
        self._timeout_s = 0


def rank_file(rank: int) -> str:
    """What a rank of a custom loop saves beside its shard."""
    return f"raftkv-rank-{rank}.pt"


def shards_of(location: str, names: Iterable[str]) -> set[str]:
    """The shards to which the metadata files among `names` refer. Raises FileNotFoundError."""
    shards = set()
    for folder, name in map(posixpath.split, names):
        if name == METADATA:
            with storage.open_file(posixpath.join(location, folder, name)) as file:
                shards |= {posixpath.join(folder, each.decode()) for each in _PICKLED_SHARD.findall(file.read())}
    return shards


def has_files(location: str, names: Iterable[str]) -> bool:
    """Lists the checkpoint once and opens no file, because all workers call this."""
    if storage.is_url(location):  # all nodes see an object once it is written
        return storage.exists_now(location)
    listed = {f"{folder}/{name}" for folder, _, found in os.walk(location) for name in found}
    paths = {f"{location}/{name}" for name in names}
    return all(map(storage.exists, [location, *(paths - listed)]))
