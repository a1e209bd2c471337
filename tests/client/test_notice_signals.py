"""The signals that count as a notice of preemption in a worker."""

import signal
import subprocess
import sys

import pytest

from raftkv.client.jobs.signals import DEFAULT_SIGNALS, NOTICE_SIGNALS, SignalCatcher, parse_signals
from raftkv.errors import ConfigError
from tests.harness.namespaces import AS_PROCESS_1, needs_namespaces


def test_the_variable_chooses_the_signals_beside_sigterm(monkeypatch):
    monkeypatch.setenv(NOTICE_SIGNALS, "usr2")
    before, caught = signal.getsignal(signal.SIGUSR1), []
    catcher = SignalCatcher(DEFAULT_SIGNALS, caught.append)
    catcher.catch()
    try:
        assert signal.getsignal(signal.SIGUSR1) == before
        assert signal.getsignal(signal.SIGTERM) == signal.getsignal(signal.SIGUSR2)
        signal.raise_signal(signal.SIGUSR2)
    finally:
        catcher.release()
    assert set(caught) == {"SIGUSR2"}


@pytest.mark.parametrize("text", ["SIGUSR2,SIGTERM", "usr2; term", " SigUsr2 TERM,"])
def test_names_are_read_as_people_write_them(text):
    assert parse_signals(text, "signals") == {signal.SIGUSR2, signal.SIGTERM}


@pytest.mark.parametrize(("text", "advice"), [("USR3", "such as SIGUSR2"), ("term,kill", "SIGKILL cannot be a notice")])
def test_other_names_are_refused(text, advice):
    with pytest.raises(ConfigError, match=f"signals={text}: .*{advice}"):
        parse_signals(text, "signals")


PASSING_ON = """
import os, signal, time
from raftkv.client.jobs.signals import DEFAULT_SIGNALS, SignalCatcher
assert os.getpid() == 1
catcher = SignalCatcher(DEFAULT_SIGNALS, lambda _: None)
catcher.catch()
signal.raise_signal(signal.SIGTERM)
catcher.pass_on()
time.sleep(20)
"""


@needs_namespaces
def test_a_signal_that_is_passed_on_ends_process_1():
    assert subprocess.run([*AS_PROCESS_1, sys.executable, "-c", PASSING_ON], check=False).returncode == 128 + signal.SIGTERM


def test_signals_are_caught_where_there_is_no_fork_and_no_sigusr1():
    program = """
import asyncio, concurrent.futures.thread, os, random, signal
del os.register_at_fork, os.fork, signal.SIGUSR1
from raftkv.client.jobs.signals import DEFAULT_SIGNALS, SignalCatcher
SignalCatcher(DEFAULT_SIGNALS, print).catch()
signal.raise_signal(signal.SIGTERM)
"""
    assert "SIGTERM" in subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True).stdout
