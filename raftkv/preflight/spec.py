"""Parses specifications of checks: one or several, separated by semicolons.

    gpu                   all GPUs are healthy
    gpu:8                 there are eight healthy GPUs
    disk:/ckpt            a file can be written to the folder, synced and read
    disk:/ckpt?free_gib=500&write_mib_s=200&read_mib_s=200&size_mib=256
    network               the cluster's endpoints, and the nodes of the job's last world whose addresses have a port
    network:h1:29500+h2:29500
    command:/opt/check.sh --quick          runs without a shell; exit status 0 passes

`?timeout=30` at the end of a specification sets its timeout in seconds; 0 chooses the default. Values may have units: `timeout=2m`, `free_gib=1T`.
"""

import math
import os
import re
import shlex
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from urllib.parse import parse_qsl

from raftkv._runtime.setting_text import duration_s, size_bytes
from raftkv.errors import ConfigError
from raftkv.preflight.check import Check
from raftkv.preflight.command import CommandCheck
from raftkv.preflight.disk import DiskCheck
from raftkv.preflight.gpu import GpuCheck
from raftkv.preflight.network import Address, NetworkCheck

Options = dict[str, float]

_PARTS = re.compile(r"""(?:[^;'"]|'[^']*'|"[^"]*"|['"])+""")
"""Splits at semicolons outside quotes."""
_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""")
_SHELL_OPERATOR = re.compile(r"\s(&&|\|\|?)\s")
_DISK_OPTIONS = {"free_gib": 2**30, "write_mib_s": 2**20, "read_mib_s": 2**20, "size_mib": 2**20}
"""The bytes in the unit of each option."""
_MAX_PORT = 65535
"""The resolver would take a higher number modulo 65536."""


def parse_checks(spec: str, *, endpoints: Sequence[str] = (), peers: Sequence[str] = ()) -> list[Check]:
    """Parses the specifications of checks.

    Args:
        spec: One or several specifications; see the top of the module.
        endpoints: The cluster's endpoints, `host:port`.
        peers: Addresses of other nodes; those without a port are ignored.

    Raises:
        ConfigError: A specification is invalid.
    """
    network = NetworkCheck(addresses(endpoints), addresses(peers))
    return [_check(one.strip(), network) for one in _PARTS.findall(spec) if one.strip()]


def addresses(texts: Iterable[str]) -> list[Address]:
    """Splits `host:port`, and ignores texts without a port."""
    found = []
    for text in texts:
        host, colon, port = text.rpartition(":")
        if colon and port.isdecimal():
            found.append((host.strip("[]"), int(port)))
    return found


def _check(spec: str, network: NetworkCheck) -> Check:
    kind, _, rest = spec.partition("?")[0].partition(":")
    kinds: dict[str, Callable[[str, Options], Check]] = {
        "gpu": _gpu,
        "disk": _disk,
        "network": lambda text, options: _network(text, options, network),
        "command": _command,
    }
    if kind not in kinds:
        raise ConfigError(f"unknown check {spec!r}: the kinds are {', '.join(sorted(kinds))}")
    head, mark, query = spec.rpartition("?")
    if not mark or "=" not in query:  # a question mark may belong to a command
        head, query = spec, ""
    while kind == "disk" and head.rpartition("?")[2].partition("=")[0] in _DISK_OPTIONS:  # disk:/ckpt?free_gib=500?timeout=30
        head, _, earlier = head.rpartition("?")
        query = f"{earlier}&{query}"
    rest = head.partition(":")[2]
    return kinds[kind](rest, _options(query, kind))


def _options(query: str, kind: str) -> Options:
    known = {"timeout"} | (set(_DISK_OPTIONS) if kind == "disk" else set())
    options: Options = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name not in known:
            hint = f". If ?{query} belongs to the command, append ?timeout=60" if kind == "command" else ""
            raise ConfigError(f"check {kind} has no option {name!r}: the options are {', '.join(sorted(known))}{hint}")
        try:
            options[name] = float(value)
        except ValueError:
            amount = duration_s(value) if name == "timeout" else size_bytes(value.removesuffix("/s"))
            if amount is None:
                raise ConfigError(f"{name}={value}: not a number, with or without a unit such as 2m or 8G") from None
            options[name] = amount / _DISK_OPTIONS.get(name, 1)
        if math.isnan(options[name]):
            raise ConfigError(f"{name}={value}: not a number")
    if options.get("timeout") == 0:
        del options["timeout"]
    return options


def _gpu(text: str, options: Options) -> Check:
    if text and not text.isdecimal():
        raise ConfigError(f"gpu:{text}: not a number of GPUs")
    check = GpuCheck(int(text or 0))
    return replace(check, timeout_s=options.get("timeout", check.timeout_s))


def _disk(text: str, options: Options) -> Check:
    if not text:
        raise ConfigError("a disk check needs a folder, such as disk:/ckpt")
    if not math.isfinite(size := options.get("size_mib", 0)):
        raise ConfigError(f"size_mib={size}: not a size")
    check = DiskCheck(Path(os.path.expanduser(text)))  # noqa: PTH111 - Path raises for unknown users
    return replace(
        check,
        free_gib=options.get("free_gib", check.free_gib),
        size_mib=max(1, int(options.get("size_mib", check.size_mib))),
        write_mib_s=options.get("write_mib_s", check.write_mib_s),
        read_mib_s=options.get("read_mib_s", check.read_mib_s),
        timeout_s=options.get("timeout", check.timeout_s),
    )


def _network(text: str, options: Options, network: NetworkCheck) -> Check:
    named = addresses(text.split("+")) if text else []
    if text and (len(named) != len(text.split("+")) or any(port > _MAX_PORT for _, port in named)):
        raise ConfigError(f"network:{text}: write addresses as host:port, separated by +")
    peers = named or network.peers
    return replace(network, peers=peers, timeout_s=options.get("timeout", network.timeout_s))


def _command(text: str, options: Options) -> Check:
    try:
        words = shlex.split(text)
    except ValueError as error:
        raise ConfigError(f"command:{text}: {error}") from None
    if not words:
        raise ConfigError("a command check needs a command, such as command:/opt/check.sh")
    if operator := _SHELL_OPERATOR.search(_QUOTED.sub("_", text)):
        raise ConfigError(
            f"command:{text}: without a shell, the part after {operator[1]} would not run: write command:sh -c '...'"
        )
    check = CommandCheck([os.path.expanduser(words[0]), *words[1:]])  # noqa: PTH111 - as for disks
    return replace(check, timeout_s=options.get("timeout", check.timeout_s))
