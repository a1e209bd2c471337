"""A game day: a run on an operator's cluster, which other clients use at the same time.

It writes only below its prefix, and revokes only leases that it was granted. The operator or the operator's commands cause the faults.
The first signal ends the load once a running command has ended. A second one cancels the steps, and a third one the cleanup.
"""

import asyncio
import os
import shlex
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from raftkv._runtime.clock import Clock
from raftkv.errors import OutcomeUnknownError, PermissionDeniedError, RaftKVError
from raftkv_chaos.live.change_recorder import SILENCE_S
from raftkv_chaos.live.errors import LiveError
from raftkv_chaos.live.figures import FaultSpan
from raftkv_chaos.live.recording_client import NoResponseError, RecordingClient
from raftkv_chaos.live.run import Run, RunOptions, Worker, on_signals
from raftkv_chaos.live.target import ETCD_WITH_KNOWN_VIOLATIONS, with_known_violations
from raftkv_jepsen.verdict import Validity, judged

MEMBER_TIMEOUT_S = 30.0
CLEANUP_TIMEOUT_S = 15.0


class GameDay(Run):
    """A run on the cluster of `options.access`."""

    def __init__(self, options: RunOptions, clock: Clock, log: Callable[[str], None]) -> None:
        assert options.access is not None
        assert options.access.prefix, "without a prefix, the cleanup would delete all keys"
        super().__init__(options, options.access, clock, log)
        self._ending = asyncio.Event()
        self._has_written = False

    def _interrupt(self, steps: Worker) -> None:
        if self._ending.is_set() or not self._contexts:
            super()._interrupt(steps)
            return
        self.outcome.interrupted = True
        self._ending.set()
        self._print_line("interrupted: finishing, checking and cleaning up; interrupt again to wait for less")

    async def _start(self, tasks: asyncio.TaskGroup) -> None:  # noqa: ARG002  (it starts no process)
        prefix, clusters, reached = self._access.prefix, set(), set()
        try:
            for endpoint in self._access.endpoints:
                async with self._access.client([endpoint], wait_for_ready=False) as client:
                    header = (await client.range(prefix, prefix=True)).header
                clusters.add(header.cluster_id)
                reached.add(header.member_id)
            if len(clusters) > 1:
                raise LiveError("the endpoints belong to different clusters")
            await self._check_members(endpoint, reached)
            self._has_written = True
            await self._access.members[endpoint].put(f"{prefix}last", "")
        except RaftKVError as error:
            self._has_written &= not isinstance(error, PermissionDeniedError)
            raise LiveError(f"cannot use the keys below {prefix} at {endpoint}: {error}") from error
        self._change_recorder.revision = self._watches.progress.newest = header.revision
        with suppress(RaftKVError):  # some versions of etcd permit Status only to root
            versions = [(await self._access.members[each].status()).version for each in self._access.endpoints]
            if ".".join(map(str, ETCD_WITH_KNOWN_VIOLATIONS)) in versions:
                self._options = replace(
                    self._options, target=replace(with_known_violations(self._options.target), skipped_workloads={})
                )
        self._print_line(f"game day with the keys below {prefix}")

    async def _check_members(self, endpoint: str, reached: set[int]) -> None:
        """A voter without an endpoint could still be down when the next command stops another one."""
        try:
            voters = [each for each in (await self._access.members[endpoint].members()).members if not each.isLearner]
            missing = ", ".join(each.name or f"{each.ID:x}" for each in voters if each.ID not in reached)
        except PermissionDeniedError:
            missing = "unknown, because this user may not list the members"
        if missing and len(self._options.nemeses) > 1:
            raise LiveError(f"more than one --fault needs an endpoint for each member; missing: {missing}")
        if missing:
            self.outcome.skipped["members without an endpoint"] = missing

    async def _cause_faults(self) -> None:
        """Spreads the commands evenly over the time. Each begins only when the last has succeeded and all members respond."""
        begin, commands = self._recorder.now(), self._options.nemeses
        for number, command in enumerate(commands, 1):
            await self._wait_until(begin + self._options.seconds * number / (len(commands) + 1))
            if not await self._recovers() or self._ending.is_set():
                break
            if status := await self._run_command(command):
                self._add_finding("faults", "failed", f"{command} exited with {status}", Validity.UNKNOWN)
                break
            self._verdicts["faults"] = judged([], {"commands": number})
        else:
            await self._wait_until(begin + self._options.seconds)
        if "healing" not in self._verdicts:
            await self._recovers()  # under load, so that the figures include an outage that outlasts the time

    async def _wait_until(self, time: float) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._ending.wait(), time - self._recorder.now())

    async def _run_command(self, command: str) -> int:
        """The command has a session of its own, so that Ctrl-C does not end it between stopping a member and starting it."""
        self._print_line(f"fault: {command}")
        process = await asyncio.create_subprocess_shell(command, stdin=subprocess.DEVNULL, start_new_session=True)
        begin = self._recorder.fault(command, "start")
        try:
            status = await process.wait()
        finally:
            self._spans.append(FaultSpan(command, begin, self._recorder.fault(command, "stop")))
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGTERM)
                self._print_line(f"ended with SIGTERM, so its fault may remain: {command}")
        self._print_line(f"the command exited with {status}")
        return status

    async def _recovers(self) -> bool:
        """Waits for a write, and for a read at each member. Returns False, with a finding, if one does not succeed in time."""
        if not await self._write_last():
            return False
        served = await asyncio.gather(*map(self._read_all, self._access.members))
        if silent := [endpoint for endpoint, ok in zip(self._access.members, served, strict=True) if not ok]:
            text = f"{', '.join(silent)} served no read within {MEMBER_TIMEOUT_S:g} s"
            self._add_finding("healing", "silent node", text, Validity.UNKNOWN)
            self._print_line(text)
        return not silent

    async def _read_all(self, endpoint: str) -> bool:
        """Reads all keys at a member, which `store` compares with the log. Returns whether that has succeeded in time."""
        key, end = self._access.keys()
        client = RecordingClient(endpoint, self._access.members[endpoint], self._recorder, key)
        with suppress(TimeoutError):
            async with asyncio.timeout(MEMBER_TIMEOUT_S):
                while True:
                    with suppress(NoResponseError):
                        await client.call("range", {"key": key, "range_end": end})
                        return True
                    await asyncio.sleep(SILENCE_S)
        return False

    async def _stop(self) -> None:
        if not self._has_written:
            return
        prefix = self._access.prefix
        try:
            async with asyncio.timeout(CLEANUP_TIMEOUT_S) as timeout:
                on_signals(lambda: None if timeout.expired() else timeout.reschedule(0))
                await self._clean_up()
        except (TimeoutError, RaftKVError) as error:
            endpoints = ",".join(self._access.endpoints)
            command = shlex.join(["raftkv", "del", "--endpoints", endpoints, "--prefix", "--", prefix])
            text = f"{str(error) or 'no response'}. The leases expire by themselves; to delete the keys, run with your credentials: {command}"
            self._add_finding("cleanup", "keys remain", text, Validity.UNKNOWN)
            self._print_line(f"could not clean up: {text}")
        else:
            self._print_line(f"deleted the keys below {prefix}, and revoked the run's leases")

    async def _clean_up(self) -> None:
        """Revokes the leases first, because a request for a lock may still be waiting, and could create a key."""
        workers = [worker for context in self._contexts for worker in context.clients]
        for worker in workers:
            await worker.raw.close()
        async with self._access.client() as client:
            revocations = [client.lease_revoke(lease) for worker in workers for lease in worker.leases]
            await asyncio.gather(*revocations, return_exceptions=True)  # most have ended, and the others will
            while True:
                with suppress(OutcomeUnknownError):
                    await client.delete(self._access.prefix, prefix=True, timeout=2 * CLEANUP_TIMEOUT_S)
                    return
