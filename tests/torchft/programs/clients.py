"""Calls a lighthouse with torchft's client, and prints the responses as JSON.

python clients.py FUNCTION ARGUMENT...
"""

import json
import sys
from concurrent.futures import Future, ThreadPoolExecutor, wait
from datetime import timedelta
from typing import Any

from torchft.coordination import LighthouseClient, LighthouseServer

PATIENCE = timedelta(seconds=20)
Seen = tuple[int, list[tuple[str, str, str, int, int, Any]]]


class Groups:
    """Replica groups, each with a client of its own."""

    def __init__(self, *addresses: str) -> None:
        self._addresses = addresses
        self._clients: dict[str, LighthouseClient] = {}
        self._threads = ThreadPoolExecutor()
        self.seen: list[list[Seen | str]] = []

    def _client(self, group: str) -> LighthouseClient:
        if group not in self._clients:
            address = self._addresses[len(self._clients) % len(self._addresses)]
            self._clients[group] = LighthouseClient(address, PATIENCE)
        return self._clients[group]

    def _ask(self, group: str, patience: timedelta, **more: Any) -> Seen | str:
        try:
            quorum = self._client(group).quorum(
                group, patience, address=f"http://{group}", store_address=f"{group}:1", world_size=2, **more
            )
        except (TimeoutError, RuntimeError):
            return "nothing"
        members = [(m.replica_id, m.address, m.store_address, m.step, m.world_size, m.data) for m in quorum.participants]
        return quorum.quorum_id, members

    def ask(self, *turns: str, impatient: str = "", **more: Any) -> None:
        """All of a turn ask at once, and those of the next turn when these are heard of; the impatient ones for a moment only."""
        calls: dict[str, Future[Seen | str]] = {}
        for group in "".join(turns):
            self._client(group).heartbeat(group)
        for turn in turns:
            for group in turn:
                patience = timedelta(seconds=2) if group in impatient else PATIENCE
                calls[group] = self._threads.submit(self._ask, group, patience, **more)
            for group in turn * 50:
                self._client(group).heartbeat(group)
        while wait(calls.values(), 0.2).not_done:
            for group, call in calls.items():
                if not call.done():
                    self._client(group).heartbeat(group)
        self.seen.append([call.result() for call in calls.values()])


def come_and_go(groups: Groups) -> None:
    groups.ask("ab", step=0)
    groups.ask("ab", step=1, data={"lr": 0.1})
    groups.ask("c", "ab", step=2)
    groups.ask("abc", step=3)
    groups.ask("ab", step=4)  # c is silent
    groups.ask("a", step=5, impatient="a")  # one is too few


def shrink_only(groups: Groups) -> None:
    groups.ask("ab", step=0)
    groups.ask("c", "ab", step=1, impatient="c", shrink_only=True)


def run_scenario(scenario: str, *addresses: str) -> list[list[Seen | str]]:
    groups = Groups(*addresses)
    globals()[scenario](groups)
    return groups.seen


def run_scenario_on_torchft(scenario: str, options: str) -> list[list[Seen | str]]:
    """Starts torchft's own lighthouse, with options in JSON."""
    server = LighthouseServer(bind="[::]:0", **json.loads(options))
    try:
        return run_scenario(scenario, f"http://127.0.0.1:{server.address().rpartition(':')[2]}")
    finally:
        server.shutdown()


def request_quorum(address: str, group: str) -> tuple[int, list[str]]:
    quorum = LighthouseClient(address, PATIENCE).quorum(group, PATIENCE)
    return quorum.quorum_id, [member.replica_id for member in quorum.participants]


def request_around_a_pause(address: str) -> list[int]:
    """Group a requests a quorum, and group b after a line on stdin. Returns their quorum ids."""
    clients = [LighthouseClient(address, PATIENCE) for _ in "ab"]
    with ThreadPoolExecutor() as threads:
        first = threads.submit(clients[0].quorum, "a", PATIENCE)
        clients[0].heartbeat("a")
        input("paused\n")
        second = threads.submit(clients[1].quorum, "b", PATIENCE)
        return [first.result().quorum_id, second.result().quorum_id]


if __name__ == "__main__":
    json.dump(globals()[sys.argv[1]](*sys.argv[2:]), sys.stdout)
