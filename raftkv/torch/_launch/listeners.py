"""The addresses at which workers listen. They show which network gloo or NCCL has chosen, whatever the script has set."""

import struct
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

PROC = Path("/proc")
_LISTEN = "0A"


def listening_hosts(pids: Collection[int]) -> set[str]:
    """Of these processes and their descendants, without wildcard and loopback addresses. Blocks. Empty without Linux's /proc."""
    files = set()
    for pid in _with_descendants(pids):
        with suppress(OSError):
            for descriptor in (PROC / str(pid) / "fd").iterdir():
                with suppress(OSError):
                    files.add(str(descriptor.readlink()))
    return {host for file, host in _listeners() if file in files}


def _with_descendants(pids: Collection[int]) -> Iterator[int]:
    children = defaultdict(list)
    for process in PROC.glob("[0-9]*"):
        with suppress(OSError, IndexError):
            parent = (process / "stat").read_bytes().rpartition(b")")[2].split()[1]
            children[int(parent)].append(int(process.name))
    pending = list(pids)
    while pending:
        pid = pending.pop()
        pending += children.pop(pid, [])
        yield pid


def _listeners() -> Iterator[tuple[str, str]]:
    """Yields the file and the address of each. The tables have addresses as 32-bit numbers in the machine's byte order."""
    for table in ("net/tcp", "net/tcp6"):
        with suppress(OSError):
            for line in (PROC / table).read_text().splitlines()[1:]:
                fields = line.split()
                local, state, inode = fields[1], fields[3], fields[9]
                if state != _LISTEN:
                    continue
                words = struct.iter_unpack(">I", bytes.fromhex(local.partition(":")[0]))
                host = ip_address(b"".join(struct.pack("=I", *word) for word in words))
                if not host.is_unspecified and not host.is_loopback:
                    yield f"socket:[{inode}]", str(host)
