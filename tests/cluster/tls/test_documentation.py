"""Compares docs/operations/security.md and docs/reference/guarantees-and-limits.md with the flags and their defaults."""

import re
from dataclasses import fields
from pathlib import Path

from raftkv._cluster.config import ServerConfig
from raftkv.server.http2 import ServerOptions
from raftkv.server.peer import inbound, tcp
from raftkv.server.peer.framing import MAX_FRAME_BYTES
from raftkv.server.replica.components import ReplicaSettings
from raftkv_cli.commands.cert import cert
from raftkv_cli.root import raftkv

TEXT = (Path(__file__).parents[3] / "docs" / "operations/security.md").read_text().partition("\n## Users and roles")[0]
LIMITS = (Path(__file__).parents[3] / "docs" / "reference/guarantees-and-limits.md").read_text()
CONFIG = ServerConfig()


def test_every_flag_exists() -> None:
    known = {"--" + field.name.replace("_", "-") for field in fields(ServerConfig)}
    known |= {name for option in raftkv.params for name in option.opts}
    known |= {name for command in cert.commands.values() for option in command.params for name in option.opts}
    assert set(re.findall(r"--[a-z][a-z0-9-]+", TEXT)) <= known | {"--no-password"}


def test_every_command_is_complete() -> None:
    for block in re.findall(r"```bash\n(.*?)```", TEXT, re.DOTALL):
        for line in block.replace("\\\n", "").splitlines():
            assert line.split()[0] in {"raftkv", "etcdctl", "curl"}


def test_limits_are_the_defaults() -> None:
    counts = re.findall(r"^\| [^|]+ \| ([\d,]+)(?:;[^|]+)? \| `--([a-z-]+)` \|", LIMITS, re.MULTILINE)
    assert len(counts) >= 5
    for default, flag in counts:
        assert f"{getattr(CONFIG, flag.replace('-', '_')):,}" == default
    options, settings = ServerOptions(), ReplicaSettings(cluster_id=1, node_id=1)
    assert (options.max_handshakes, options.handshake_seconds, options.max_header_list_bytes) == (1000, 10.0, 16 << 10)
    assert (options.max_buffered_bytes, options.max_queued_bytes, options.max_held_bytes) == (64 << 20, 64 << 20, 1 << 30)
    assert (settings.max_pending, settings.max_apply_gap) == (20_000, 5_000)
    assert (tcp.MAX_INBOUND, inbound.MAX_HELLO_BYTES, MAX_FRAME_BYTES, inbound.MAX_HELD_BYTES) == (
        256,
        16 << 10,
        64 << 20,
        256 << 20,
    )
