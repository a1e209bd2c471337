"""The base of the clients that are programs with raftkv's real `Client`, each in a process that faults pause and kill."""

import asyncio
from math import inf
from random import Random
from typing import Any

from google.protobuf.message import Message

from raftkv.client import Client
from raftkv.client.transport.endpoint import DEFAULT_PORT
from raftkv.client.transport.method import Method
from raftkv.errors import AnswerNotKeptError, OutcomeUnknownError, RaftKVError
from raftkv_chaos.faults import ClockFault
from raftkv_chaos.sim.checks.translation import METHODS, Fields, request_message, response_fields
from raftkv_chaos.sim.clients.client import SimClient
from raftkv_chaos.sim.cluster import MAX_MACHINES
from raftkv_chaos.sim.knobs import STORE
from raftkv_chaos.sim.machine.process import CLUSTER_NAME, ClientProcess
from raftkv_chaos.sim.machine.proxy import Proxy

RESTART_DELAYS_S = (0.1, 0.1, 1.0, 5.0)
POLL_INTERVAL_S = 0.1
PROXIED_SHARE = 0.08
REJECTIONS = {
    "CompactedError": "compacted",
    "FutureRevisionError": "future revision",
    "LeaseNotFoundError": "lease not found",
    "LeaseExistsError": "lease exists",
    "KeyNotFoundError": "key not found",
    "QuotaExceededError": "quota exceeded",
}
"""Rejections by the store's own rules, which the model checks like any response."""


class Program(SimClient):
    """A program, and the supervisor that restarts it. `main` and `act` run in its process."""

    client: Client
    loop: ClientProcess
    waits_without_limit = False
    """Whether its calls have no timeout."""
    waits_for = "a call"
    """For the violation if it never finishes."""
    finished = False
    """Whether `main` has returned after the end of `busy`."""

    async def run(self) -> None:
        while not self.finished:
            process = self.loop = ClientProcess(self.cluster, self.process, self.rng)  # type: ignore[abstract] # a part of a loop
            self.cluster.processes[self.number] = process
            process.create_task(self._run_process())
            try:
                while not process.is_closed():  # noqa: ASYNC110 (virtual time passes)
                    await asyncio.sleep(POLL_INTERVAL_S)
            finally:
                process.kill()
            self._process_number += 1
            await asyncio.sleep(self.rng.choice(RESTART_DELAYS_S) if self.cluster.has_faults() else POLL_INTERVAL_S)

    async def _run_process(self) -> None:
        rng = Random(sum(self.rng.getstate()[1]))  # a source of its own, so that runs without a proxy do not depend on it
        if self.cluster.setup.workload == STORE and rng.random() < PROXIED_SHARE:
            self.loop.proxies[DEFAULT_PORT] = Proxy(self.cluster.has_faults, as_etcd=rng.random() < 0.5)
        self.client = Client(
            self._endpoints(),
            timeout=inf if self.waits_without_limit else self.traffic.timeout_s,
            wait_for_ready=self.waits_without_limit or self.rng.random() < 0.7,
            rng=self.rng,
            transport="builtin",
            **self.credentials(),
        )
        try:
            await self.main()
            await self.client.close()
            self.finished = not self.busy
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 (it fails the run, unless the process was killed)
            self.loop.call_exception_handler({"exception": error})
        finally:
            self.loop.kill()

    def credentials(self) -> dict[str, Any]:
        """Returns the client's arguments `user` and `password`, if it has any."""
        return {}

    def _endpoints(self) -> list[str]:
        """One name for all members, or a list that includes the members that the operator may add."""
        setup = self.cluster.setup
        grows = any(fault.kind == "member" for fault in setup.schedule.faults)
        listed = [f"n{number}:2379" for number in range(1, 1 + (MAX_MACHINES if grows else setup.nodes))]
        return self.rng.choice((listed, [f"{CLUSTER_NAME}:2379"]))

    async def main(self) -> None:
        """The program. Any exception is a violation."""
        await super().run()

    def check_end(self) -> None:
        """Called when all programs have finished and the nodes have converged. Raises ViolationError."""

    def clock_error_s(self, ttl_s: float) -> float:
        """Returns by how much the clocks of the nodes may shorten a lease, against which no client can protect itself."""
        cluster = self.cluster
        drift = max((0.0, *(each.drift for each in cluster.setup.schedule.faults if isinstance(each, ClockFault))))
        ahead_s = [each.instance.time.most_spent_s for each in cluster.running() if each.instance is not None]
        return ttl_s * drift + max((cluster.environment.ahead_s, *ahead_s))

    # --- recorded calls --------------------------------------------------------------------------------------------

    async def do(self, f: str, fields: Fields, *, previous: bool = False, staleness_s: float | None = None) -> Fields | None:
        """Calls the store and records that. Returns the response, which may be a rejection, or None if there is none."""
        request: Any = request_message(f, fields)
        if previous:
            request.prev_kv = True
        metadata = []
        if staleness_s is not None:
            metadata.append((b"raftkv-max-staleness-ms", b"%d" % (staleness_s * 1000)))
            fields = {**fields, "max_staleness_s": staleness_s}
        self.recorder.note("invoke", self.process, f, fields)
        try:
            result = response_fields(f, await self.client.call(METHODS[f], request, metadata=tuple(metadata)))
        except RaftKVError as error:
            if type(error).__name__ not in REJECTIONS:
                self.record_error(f, error)
                return None
            result = {"error": REJECTIONS[type(error).__name__]}
        self.recorder.note("ok", self.process, f, result)
        if f != "range":
            self.cluster.on_response()
        return result

    async def attempt[T: Message](
        self, f: str, fields: Fields, method: Method[T], request: Message, timeout_s: float | None = None
    ) -> T | None:
        """Makes a call that the store's model does not know, and records its start. The caller records the response."""
        self.recorder.note("invoke", self.process, f, fields)
        try:
            return await self.client.call(method, request, timeout=timeout_s)
        except RaftKVError as error:
            self.record_error(f, error)
            return None

    def record_error(self, f: str, error: RaftKVError) -> None:
        """Takes the client at its word: every other error than these means that the call had no effect."""
        if isinstance(error, OutcomeUnknownError | AnswerNotKeptError):
            self._record_no_response(self.process, f, sent=True)
        else:
            self.recorder.note("fail", self.process, f, error=f"{type(error).__name__}: {error}")
