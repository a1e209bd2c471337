"""Bugs of the connections between nodes: admission, and members that misbehave."""

from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, OneEdit

ADMISSION = "raftkv.server.peer.admission"
DIALLING = "raftkv.server.peer.dialling"
FLOW_CONTROL = "raftkv.server.replica.flow_control"
GREETING = "raftkv.server.peer.greeting"
INBOUND = "raftkv.server.peer.inbound"
LINK = "raftkv.server.peer.link"
SLOW_LINKS = ("tests:tests/server/replica/test_slow_links.py",)
TCP = ("tests:tests/server/peer/test_tcp.py",)

_one = OneEdit(TCP)

MUTANTS = (
    _one(
        "P1",
        "a member is added with an invalid peer URL (found in raftkv)",
        "raftkv.server.rpc.cluster",
        "check_urls",
        "if not all(url.port and is_host(url.host) for url in checked):",
        "if not all(url.host for url in checked):",
        ("tests:tests/server/rpc/test_cluster_service.py",),
    ),
    Mutant(
        "P1b",
        "an unexpected error while connecting ends the node (found in raftkv)",
        (
            Edit(DIALLING, "Dialler.connect", "except Exception as error:", "except OSError as error:"),
            Edit(LINK, "Link._keep_connected", "except Exception as unexpected:", "except OSError as unexpected:"),
        ),
        TCP,
    ),
    _one(
        "P2",
        "nodes that are not members can send messages (found in raftkv)",
        ADMISSION,
        "Admission._unknown",
        """
        self.request_members()
        return f"{source:x} is not a member of the cluster, as far as member {self._this.node_id:x} knows"
        """,
        'return "" and f"{source:x} is not a member of the cluster, as far as member {self._this.node_id:x} knows"',
    ),
    _one(
        "P2b",
        "a member can send messages in the name of another",
        INBOUND,
        "InboundConnection._decode",
        "if message.source != source or message.target != self._peers.node_id:",
        "if message.target != self._peers.node_id:",
    ),
    _one(
        "P2c",
        "the certificate of one member is accepted for all",
        ADMISSION,
        "Admission._bad_certificate",
        "if member is None or any(valid_for(certificate, host) for host in _hosts(member.peerURLs)):",
        "if member is None or member.peerURLs:",
        ("tests:tests/cluster/tls/test_peers.py",),
    ),
    _one(
        "P2d",
        "a leader that was added while a node was down can never connect to it",
        ADMISSION,
        "Admission._fetch_members",
        "self._named |= new",
        "",
    ),
    _one(
        "P2e",
        "a removed member is rejected without the reason",
        "raftkv.server.peer.tcp",
        "TcpTransport.hello",
        "removed=target in self._admission.removed",
        "removed=False",
    ),
    _one(
        "P3",
        "a peer that accepts connections but never responds blocks for ever (found in raftkv)",
        LINK,
        "Link._connect",
        "async with asyncio.timeout(HELLO_TIMEOUT_S):",
        "async with asyncio.timeout(None):",
    ),
    _one(
        "P3b",
        "the loss of a machine is not detected on an idle connection (found in raftkv)",
        GREETING,
        "tune",
        "socket.SO_KEEPALIVE, 1)",
        "socket.SO_KEEPALIVE, 0)",
    ),
    _one(
        "P4",
        "an invalid response to a snapshot ends the leader (found in raftkv)",
        GREETING,
        "read_welcome",
        "except DecodeError as error:",
        "except EOFError as error:",
    ),
    _one(
        "P4b",
        "an InstallSnapshot message without rows ends its receiver (found in raftkv)",
        INBOUND,
        "InboundConnection._message",
        "if isinstance(message, InstallSnapshot):",
        "if message is None:",
    ),
    _one(
        "P4c",
        "an invalid response of the leader leaves clients without one (found in raftkv)",
        "raftkv.server.replica.leader_request_batcher",
        "LeaderRequestBatcher._results",
        "except RequestError, DecodeError:",
        "except RequestError:",
        ("tests:tests/server/replica/test_leader_request_batcher.py",),
    ),
    _one(
        "P5",
        "a member that was away never learns the new peer URL of the leader (found in raftkv)",
        "raftkv.server.peer.tcp",
        "TcpTransport.unreachable_but_alive",
        "self._admission.request_members()",
        "",
        ("tests:tests/server/peer/test_changed_urls.py",),
    ),
    _one(
        "P6",
        "a replication window never shrinks",
        "raftkv.server.raft.progress",
        "Inflights.widen",
        "max(size, self._max_bytes)",
        "max(size, self._wide_bytes)",
        SLOW_LINKS,
    ),
    _one(
        "P6b",
        "a replication window does not shrink when the bandwidth falls",
        FLOW_CONTROL,
        "_LinkEstimate.delivered",
        "if took_s <= allowed_s:",
        "if True:",
        SLOW_LINKS,
    ),
    _one(
        "P6c",
        "a replication window does not shrink while its link is idle",
        FLOW_CONTROL,
        "_LinkEstimate.probed",
        "self.window_bytes //= 2",
        "pass",
        SLOW_LINKS,
    ),
)

IMPOSSIBLE: tuple[Impossible, ...] = ()
