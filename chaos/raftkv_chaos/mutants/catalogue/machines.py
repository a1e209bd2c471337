"""Bugs that appear when a whole machine fails: it freezes, loses its volume, or has a hanging disk or a full log disk."""

from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, OneEdit

MACHINES = ("machines", "sim")
MEMBERSHIP = "raftkv._cluster.membership"

_one = OneEdit(MACHINES)
_decision = OneEdit(("members",))

MUTANTS = (
    _one(
        "M1",
        "a node that has lost its data votes with its old id (found in raftkv)",
        "raftkv.server.node.identity",
        "load_or_create_identity",
        "if formed is None:",
        "if formed is None or formed.members:",
    ),
    _one(
        "M1b",
        "a node that has lost its data is taken for one that starts late",
        "raftkv.server.node.formation",
        "_ClusterSurvey._expects_first_start",
        "own is not None and not own.clientURLs and",
        "own is not None and",
    ),
    Mutant(
        "M2",
        "a machine that froze and was power-cycled is never reconnected (found in raftkv)",
        (
            Edit(
                "raftkv.server.peer.link",
                "Link._connect",
                "async with asyncio.timeout(HELLO_TIMEOUT_S):",
                "async with asyncio.timeout(None):",
            ),
            Edit("raftkv.server.peer.greeting", "tune", "socket.SO_KEEPALIVE, 1)", "socket.SO_KEEPALIVE, 0)"),
        ),
        MACHINES,
    ),
    _one(
        "M3",
        "a leader with a hanging disk stays leader (found in raftkv)",
        "raftkv.server.raft.leader",
        "Leader.tick",
        "if self._disk_stalled():",
        "if self._disk_stalled() and config is None:",
    ),
    _one(
        "M4",
        "a log line that cannot be written ends the node (found in raftkv)",
        "raftkv.server.node.logs",
        "_write_or_drop",
        "except OSError:",
        "except BlockingIOError:",
    ),
    _decision(
        "M5",
        "a keeper gives up the data of a silent member if another one has a quorum (found in raftkv)",
        MEMBERSHIP,
        "_own_process",
        "if (fails or is_silent) and",
        """
        if is_silent and seen.others:
            return Decision(Action.SET_ASIDE, reason="it is silent")
        if (fails or is_silent) and
        """,
    ),
    _decision(
        "M6",
        "a majority without data forms a cluster while the member with data is down (found in raftkv)",
        MEMBERSHIP,
        "_first_start",
        "seen.accepts_majority and not seen.was_member",
        "True",
    ),
    Mutant(
        "M6b",
        "a restored member counts as one without data (found in raftkv)",
        (
            Edit(MEMBERSHIP, "_first_start", "answer.has_data and not answer.same_cluster", "False"),
            Edit(MEMBERSHIP, "_first_start", "seen.answers.values() if each.same_cluster", "seen.answers.values()"),
        ),
        ("members",),
    ),
    _one(
        "M6c",
        "without --initial-cluster-state, a majority without data forms a cluster (found in raftkv)",
        "raftkv.server.node.formation",
        "_ClusterSurvey.__init__",
        'config.initial_cluster_state == "new"',
        'config.initial_cluster_state != "auto"',
    ),
    _decision(
        "M7",
        "one report of another history, through a stale name, costs a member its data (found in raftkv)",
        MEMBERSHIP,
        "_own_data",
        "len(foreign) >= majority(len(seen.listed))",
        "foreign",
    ),
    _decision(
        "M8",
        "a retired member stays a voter (found in raftkv)",
        MEMBERSHIP,
        "_other_members",
        "if each in seen.retired:",
        "if each in seen.listed:",
    ),
    _decision(
        "M9",
        "the restart of a removed member adds it again",
        MEMBERSHIP,
        "_own_data",
        "seen.started_anew and _is_removal_confirmed",
        "_is_removal_confirmed",
    ),
)

IMPOSSIBLE: tuple[Impossible, ...] = ()
