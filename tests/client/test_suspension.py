"""A suspended machine: CLOCK_BOOTTIME advances, and CLOCK_MONOTONIC does not. Entering a time namespace has that effect."""

import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

from raftkv.recipes.lease_term import LeaseState, LeaseTerm
from tests.client.targets import at_raftkv
from tests.harness.namespaces import needs_namespaces

needs_time_namespaces = pytest.mark.skipif(not Path("/proc/self/ns/time").exists(), reason="this machine lacks Linux 5.6")

SUSPEND = """
    import ctypes, os

    def suspend(seconds):
        libc, new_time = ctypes.CDLL(None, use_errno=True), 0x80
        assert libc.unshare(new_time) == 0
        with open("/proc/self/timens_offsets", "w") as offsets:
            offsets.write(f"boottime {seconds} 0")
        assert libc.setns(os.open("/proc/self/ns/time_for_children", os.O_RDONLY), new_time) == 0, ctypes.get_errno()
"""
"""Only a process with one thread can enter a time namespace."""


def run_suspended(program):
    command = ["unshare", "--user", "--map-root-user", sys.executable, "-c", dedent(SUSPEND) + dedent(program)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert result.returncode == 0, result.stderr


@at_raftkv
@needs_namespaces
@needs_time_namespaces
def test_a_leader_and_a_lease_are_lost_when_the_machine_wakes_after_their_ttl(endpoint, prefix):
    run_suspended(f"""
        import asyncio, time
        from raftkv.client import Client

        async def main():
            started, stopped = asyncio.Event(), asyncio.Event()
            callbacks = dict(on_started_leading=lambda _: started.set(), on_stopped_leading=stopped.set)
            async with Client({endpoint!r}, timeout=30, transport="builtin") as client:
                elector = client.elector({prefix!r}, ttl=600, **callbacks)
                async with elector, client.lease(600) as lease, client.lease(6000) as longer:
                    await started.wait()
                    while len(os.listdir("/proc/self/task")) > 1:  # the threads that have imported modules
                        time.sleep(0.01)
                    suspend(601)
                    assert not elector.is_leader
                    assert not lease.alive
                    assert 5300 < longer.remaining < 5400
                    async with asyncio.timeout(30):
                        await stopped.wait()

        asyncio.run(main())
    """)


@needs_namespaces
@needs_time_namespaces
def test_the_clock_of_a_member_counts_the_suspension():
    run_suspended("""
        from raftkv._runtime.clock import BootClock, SystemClock

        boot, system = BootClock(), SystemClock()
        assert boot.suspended_s() == 0
        suspend(600)
        assert 590 < boot.now() - system.now() < 610
    """)


def test_a_suspension_during_a_renewal_counts_against_that_renewal():
    suspended = [50.0]
    term = LeaseTerm(sent_at=0.0, ttl=30, suspended_s=lambda: suspended[0])
    term.renewal_sent(10.0)
    suspended[0] += 25
    term.renewed(30)
    assert (term.ends_at, term.state(10.0)) == (15.0, LeaseState.AT_RISK)
