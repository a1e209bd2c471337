"""Compares the members of a cluster with the arguments of one `Member`, and changes them where raftkv._cluster.membership finds that safe."""

import logging
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from raftkv._cluster.membership import Action, Decision, WithData, decide
from raftkv._runtime.atomic_file import replace_file
from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient, TLSConfig
from raftkv.errors import NotAllowedError, RaftKVError
from raftkv.pb import rpc

CALL_S = 1.0
CHANGE_S = 3.0
"""The leader waits a second for a member that is down."""
SOON_S = 1.0
LATER_S = 30.0
"""Between two comparisons that find no difference."""
KEEP_DATA = (
    "Use the earlier arguments again, and retire copies one at a time. Or keep the data of this copy with the new arguments: stop all "
    'copies, start this one once with options={"force-new-cluster": True} and then without, and while it runs, start the others with '
    "empty folders"
)
CLOCK = SystemClock()


class Reconciler:
    """Any thread may call it."""

    def __init__(
        self,
        endpoint: str,
        peer_urls: Mapping[str, str],
        retired_file: Path,
        *,
        tls: TLSConfig | None,
        report: Callable[[int, str], None],
    ) -> None:
        """`peer_urls`: by endpoint, of the listed and the retired members. `retired_file` has the endpoints of the latter."""
        self.refusal = ""
        """Why these arguments cannot work, with the remedy."""
        self._endpoint = endpoint
        self._peer_urls = peer_urls
        self._retired_file = retired_file
        self._retired = set(retired_file.read_text().split())
        self._listed = peer_urls.keys() - self._retired
        self._tls = tls
        self._report = report
        self._lock = threading.Lock()
        self._due_at = CLOCK.now() + SOON_S
        self._silent_since: dict[str, float] = {}
        self._no_quorum_since: float | None = None
        self._last_text = ""

    def compare_if_due(self) -> None:
        """Blocks for some seconds at most."""
        if CLOCK.now() >= self._due_at:
            with suppress(RuntimeError):  # the interpreter is exiting, and starts no thread for the client
                self.compare()

    def compare(self) -> None:
        """The same, at once."""
        with self._lock:
            pause_s = SOON_S
            try:
                with BlockingClient(self._endpoint, tls=self._tls, timeout=CALL_S, wait_for_ready=False) as client:
                    if self._follow(client):
                        pause_s = LATER_S
            except NotAllowedError:
                pause_s = LATER_S
                if self._retired:
                    retired = ", ".join(sorted(self._retired))
                    self._say(
                        f"authentication is on: if `raftkv member list` shows {retired}, run `raftkv member remove ID` as root"
                    )
            except RaftKVError, OSError:  # the member is starting, or the change is not possible yet
                self._no_quorum_since = None
            self._due_at = CLOCK.now() + pause_s

    def _follow(self, client: BlockingClient) -> bool:
        """Returns whether nothing is left to do."""
        client.status(self._endpoint)  # unlike other calls, it logs nothing if the member is still starting
        self._no_quorum_since = None if (has_quorum := _has_quorum(client)) else self._no_quorum_since or CLOCK.now()
        response = client.members(linearizable=False)
        members = {self._endpoint_of(each, response.header.member_id): each for each in response.members}
        if has_quorum and self._retired - members.keys():  # a later member at such an endpoint is a new one
            self._retired &= members.keys()
            write_endpoints(self._retired_file, self._retired)
        self._act(client, decide(self._observe(client, members)), members)
        return has_quorum and members.keys() <= self._listed

    def _endpoint_of(self, member: rpc.Member, own_id: int) -> str:
        if own_id == member.ID:
            return self._endpoint
        published = [url.partition("://")[2] for url in member.clientURLs]
        by_peer_url = [each for each, url in self._peer_urls.items() if url in member.peerURLs]
        return [*(each for each in published if each in self._peer_urls), *by_peer_url, *published, *member.peerURLs][0]

    def _observe(self, client: BlockingClient, members: Mapping[str, rpc.Member]) -> WithData:
        now = CLOCK.now()
        silent = [name for name, each in members.items() if name not in self._listed and not _responds(client, each)]
        self._silent_since = {each: self._silent_since.get(each, now) for each in silent}
        own = members.get(self._endpoint)
        return WithData(
            own=self._endpoint,
            listed=self._listed,
            retired=self._retired,
            members=members.keys(),
            moved=own is not None and self._peer_urls[self._endpoint] not in own.peerURLs,
            silent_s={each: now - since for each, since in self._silent_since.items()},
            without_quorum_s=None if self._no_quorum_since is None else now - self._no_quorum_since,
        )

    def _act(self, client: BlockingClient, decision: Decision, members: Mapping[str, rpc.Member]) -> None:
        self.refusal = f"{decision.reason}. {KEEP_DATA}" if decision.action is Action.REFUSE else ""
        if self.refusal:
            self._say(self.refusal)
        elif decision.action is Action.UPDATE:
            client.member_update(members[decision.member].ID, [self._peer_urls[self._endpoint]], timeout=CHANGE_S)
        elif decision.action is Action.REMOVE:
            client.member_remove(members[decision.member].ID, timeout=CHANGE_S)
            self._say(f"removed {decision.member}: {decision.reason}")
        elif decision.member:
            command = f"raftkv --endpoints={self._endpoint} member remove {members[decision.member].ID:x}"
            self._say(f"{decision.member}: {decision.reason}. If it is gone for good, run `{command}`")

    def _say(self, text: str) -> None:
        if text != self._last_text:
            self._last_text = text
            self._report(logging.WARNING, text)


def write_endpoints(file: Path, endpoints: Iterable[str]) -> None:
    """Replaces the file in one step."""
    replace_file(file, "\n".join(sorted(endpoints)).encode())


def _has_quorum(client: BlockingClient) -> bool:
    with suppress(RaftKVError):
        return bool(client.members().members)
    return False


def _responds(client: BlockingClient, member: rpc.Member) -> bool:
    for url in member.clientURLs:
        try:
            if client.status(url).header.member_id == member.ID:
                return True
        except NotAllowedError:
            return True
        except RaftKVError:
            continue
    return False
