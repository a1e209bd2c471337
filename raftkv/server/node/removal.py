"""What a member that was removed does with its data directory (--instance-id).

A supervisor restarts such a node at once, and that must not undo the removal. So the directory records the id with which the node
last was a member, and only a node with another id joins again, after a quorum has confirmed the removal.
"""

import asyncio
import os
from functools import partial

import structlog

from raftkv._cluster.config import ServerConfig
from raftkv._cluster.membership import Action, Quorum, WithData, decide
from raftkv._runtime.atomic_file import replace_file
from raftkv.errors import RemovedMemberError, StorageError
from raftkv.server.replica.replica import Replica
from raftkv.server.threads import sigusr1_blocked

log = structlog.get_logger(__name__)

INSTANCE = "instance"
"""The file with the id."""
POLL_S = 0.1
MAX_PAUSE_S = 5.0


async def record_instance(replica: Replica, config: ServerConfig) -> None:
    """Waits for a leader first, because the member may have been removed while it was down."""
    while not replica.leader:  # noqa: ASYNC110 (once for each start)
        await asyncio.sleep(POLL_S)
    write = partial(replace_file, config.directory / INSTANCE, config.instance_id.encode(), only_writer=True)
    pause_s = POLL_S
    while True:
        try:
            with sigusr1_blocked():
                writing = asyncio.get_running_loop().run_in_executor(None, write)
            await writing
        except (OSError, RuntimeError) as error:  # the latter: no thread can be started
            if pause_s == POLL_S:
                log.warning(
                    "cannot record --instance-id, retrying: if this member is removed, it joins again", reason=str(error)
                )
        else:
            return
        pause_s = min(2 * pause_s, MAX_PAUSE_S)
        await asyncio.sleep(pause_s)


def set_data_aside(config: ServerConfig, removal: RemovedMemberError) -> bool:
    """Returns whether the node is to start again, without data. The database is closed. Raises StorageError."""
    if not config.instance_id or config.initial_cluster_state != "auto":
        return False
    directory = config.directory.resolve()
    record = directory / INSTANCE
    try:
        anew = not record.exists() or record.read_bytes() != config.instance_id.encode()
        others = _quorums(config) if anew else []
        own = str(removal.member_id)
        decision = decide(WithData(own=own, listed=config.members.keys(), removed=True, started_anew=anew, others=others))
        if decision.action is not Action.SET_ASIDE:
            return False
        kept = directory.rename(f"{directory}.removed-{os.urandom(4).hex()}")
    except OSError as error:
        raise StorageError(f"{removal}; cannot rename {directory}: {error.strerror}") from error
    log.warning("data set aside, joining as a new member", reason=decision.reason, kept_in=str(kept))
    return True


def _quorums(config: ServerConfig) -> list[Quorum]:
    from raftkv.server.node.rejoining import confirmed_members  # noqa: PLC0415 (rarely needed, and slow to load the client)

    return [Quorum({str(member.ID) for member in members}) for members in asyncio.run(confirmed_members(config))]
