"""`raftkv member watch`: polls the members and prints differences."""

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime

from raftkv_cli.cli_context import CliContext
from raftkv_cli.formats.terminal import echo
from raftkv_cli.inspection.facts import ClusterFacts, MemberFacts
from raftkv_cli.inspection.gather import inspect_cluster


async def follow(cli: CliContext, interval: float, changes: int | None) -> None:
    """Prints all members, then every change."""
    known = await inspect_cluster(cli, hashes=False)
    for member in known.members:
        _print_line(known, f"{member.name} {_state(known, member)}")
    printed = 0
    while changes is None or printed < changes:
        await asyncio.sleep(interval)
        seen = await inspect_cluster(cli, hashes=False)
        if not seen.responding:  # without a response, the list of members is unknown, too
            seen = ClusterFacts(members=[_without_status(member) for member in known.members], now_s=seen.now_s)
        for line in differences(known, seen):
            _print_line(seen, line)
            printed += 1
        known = seen


def differences(before: ClusterFacts, after: ClusterFacts) -> Iterator[str]:
    """Yields a line for each change between two polls."""
    earlier = {member.id: member for member in before.members}
    later = {member.id: member for member in after.members}
    for identifier in earlier.keys() - later.keys():
        yield f"{earlier[identifier].name} removed"
    for identifier, member in later.items():
        if identifier not in earlier:
            yield f"{member.name} added, {_state(after, member)}"
        elif (state := _state(after, member)) != _state(before, earlier[identifier]):
            yield f"{member.name} {state}"


def _state(cluster: ClusterFacts, member: MemberFacts) -> str:
    if member.denied:
        return f"rejects this command: {member.error}"
    if member.status is None:
        return "does not respond" if member.endpoint else "has not started"
    if member is cluster.leader:
        return f"leads in term {member.status.raftTerm}"
    return "learns" if member.is_learner else "follows"


def _without_status(member: MemberFacts) -> MemberFacts:
    return MemberFacts(name=member.name, endpoint=member.endpoint, member=member.member)


def _print_line(cluster: ClusterFacts, line: str) -> None:
    time = datetime.fromtimestamp(cluster.now_s, UTC).strftime("%H:%M:%S")
    echo(f"{time} {line}")
