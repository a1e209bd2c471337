"""The signals that are a notice to an agent: SIGTERM, and SIGUSR1 or those that the user has chosen."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from torch.distributed.elastic.multiprocessing import api as processes
from torch.distributed.elastic.multiprocessing.api import _terminate_process_handler

from raftkv.client.jobs.signals import NOTICE_SIGNALS, parse_signals
from raftkv.torch._launch.rdzv_conf import label

SIGNALS_TO_HANDLE = "TORCHELASTIC_SIGNALS_TO_HANDLE"
"""Has the value of --signals-to-handle, in the versions of torch that have this flag."""
HANDLED_BY_DEFAULT = frozenset({"SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT"})
"""The default of that flag, so these are no choice of the user."""


class NoticeSignals:
    """Combines `notice_signals` of --rdzv-conf, or else the variable, with --signals-to-handle. Raises ConfigError."""

    def __init__(self, option: str) -> None:
        variable = os.environ.get(NOTICE_SIGNALS, "")
        named = parse_signals(option, label("notice_signals")) if option else parse_signals(variable, NOTICE_SIGNALS)
        handled = {name.strip() for name in os.environ.get(SIGNALS_TO_HANDLE, "").split(",")} - HANDLED_BY_DEFAULT
        self._chosen = named | {each for each in signal.Signals if each.name in handled}
        self.all = self._chosen | {signal.SIGTERM} | (set() if named else {signal.SIGUSR1})
        self._earlier: dict[int, Callable[[int, FrameType | None], object]] = {}

    def environment(self) -> dict[str, str]:
        """For the workers, which a scheduler may signal, too."""
        return {NOTICE_SIGNALS: ",".join(sorted(each.name for each in self.all))} if self._chosen else {}

    def catch(self) -> None:
        """Makes the signals raise torch's SignalException. torch itself does so for SIGTERM, when it starts workers."""
        if threading.current_thread() is not threading.main_thread():
            return
        for number in self.all - {signal.SIGTERM}:
            earlier = signal.getsignal(number)
            if number in self._chosen or earlier is signal.SIG_DFL:
                signal.signal(number, _terminate_process_handler)
                if callable(earlier) and earlier not in {_terminate_process_handler, _ignore}:
                    self._earlier[number] = earlier

    def ignore(self) -> None:
        """While the workers save: schedulers repeat their signal, or follow SIGUSR1 with SIGTERM."""
        for number in self.all:
            signal.signal(number, _ignore)

    def pass_on(self, received: signal.Signals) -> None:
        """Puts back the program's own handlers, and calls that of this signal. submitit requeues its job there."""
        earlier, self._earlier = self._earlier, {}
        for number, handler in earlier.items():
            signal.signal(number, handler)
        if received in earlier:
            earlier[received](received, None)


@contextmanager
def signals_deferred() -> Iterator[None]:
    """Delays torch's SignalException until the end of the block. During a start it would leave workers that no agent knows.

    torch installs its handler again at each start, so its name is replaced, too. A signal mask would be inherited by the workers.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    agent = os.getpid()
    received: list[int] = []

    def defer(number: int, frame: FrameType | None) -> None:
        if os.getpid() != agent:  # a forked worker
            _terminate_process_handler(number, frame)
        received.append(number)

    def replace(old: Any, new: Any) -> None:
        processes._terminate_process_handler = new  # noqa: SLF001 (torch has no hook)
        for number in signal.valid_signals():
            if signal.getsignal(number) is old:
                signal.signal(number, new)

    replace(_terminate_process_handler, defer)
    try:
        yield
    finally:
        replace(defer, _terminate_process_handler)
        if received:
            _terminate_process_handler(received[0], None)


def _ignore(_number: int, _frame: FrameType | None) -> None:
    """Unlike SIG_IGN, programs that this process starts later do not inherit it."""
