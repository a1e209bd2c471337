"""The options of a job that runs its own members: `--rdzv-conf embed=true,...`, or RAFTKV_EMBED and so on for JAX."""

import hashlib
import os
import re
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from raftkv import require
from raftkv.client import TLSConfig
from raftkv.client.environment import Access
from raftkv.client.transport.endpoint import parse_endpoints
from raftkv.embed.member import check_certificate, check_members
from raftkv.embed.secret import check_secret
from raftkv.errors import ConfigError
from raftkv.setting_text import clean_text, duration_s

OPTIONS = (
    "embed",
    "embed_dir",
    "embed_peer_port",
    "embed_checkpoint_list",
    "embed_checkpoint_list_interval",
    "embed_start_timeout",
)
SECRET = "RAFTKV_EMBED_SECRET"  # noqa: S105 (its name)
"""Only a variable, because all users of a machine can read a command line."""
MAX_MEMBERS = 7
_TRUE, _FALSE = frozenset({"1", "true", "t", "yes", "y", "on"}), frozenset({"", "0", "false", "f", "no", "n", "off"})


@dataclass(frozen=True, slots=True, kw_only=True)
class EmbedSettings:
    """The same on all nodes of the job, except for the paths on local disks."""

    job: str
    endpoints: tuple[str, ...]
    """Sorted."""
    directory: str
    peer_port: int | None = None
    checkpoint_list: str = ""
    interval_s: float = 1.0
    start_timeout_s: float | None = None
    """None: as long as the node would wait for a round."""
    secret: str = field(default="", repr=False)
    certificate: tuple[str, ...] = ()
    """The files of the authority, the certificate and its key; empty: none."""

    @property
    def cluster(self) -> str:
        """The name of the job's cluster. Members and nodes that would compute another one are kept apart."""
        identity = repr((self.job, self.endpoints, self.peer_port, bool(self.secret or self.certificate)))
        readable = re.sub(r"[^A-Za-z0-9_-]", "_", self.job)[:40]
        return f"{readable}-{hashlib.sha256(identity.encode(errors='replace')).hexdigest()[:12]}"

    @property
    def tls(self) -> TLSConfig | None:
        """Of `certificate`."""
        if not self.certificate:
            return None
        ca_file, cert_file, key_file = self.certificate
        return TLSConfig(ca_file=ca_file, cert_file=cert_file, key_file=key_file)

    def folder(self, endpoint: str) -> Path:
        """The folder of one member."""
        return Path(self.directory) / f"{self.cluster}-{self.endpoints.index(endpoint) + 1}"


def embed_settings(job: str, access: Access, given: Mapping[str, Any], label: Callable[[str], str]) -> EmbedSettings | None:
    """Returns None unless `embed` is true. `label` names an option in errors. Raises ConfigError."""
    text = {name: clean_text(str(given.get(name, ""))) for name in OPTIONS}
    if text["embed"].lower() not in _TRUE | _FALSE:
        raise ConfigError(f"{label('embed')}={text['embed']}: write true or false")
    if text["embed"].lower() in _FALSE:
        if not text["embed"] and (needless := [name for name in OPTIONS if text[name]]):
            raise ConfigError(f"{label(needless[0])} needs {label('embed')}=true")
        return None
    require("rocksdict", label("embed"))
    secret = _secret(access, label)
    secure = bool(secret or access.tls)
    members = parse_endpoints(access.endpoints, tls=secure)
    if len(members) > MAX_MEMBERS:
        raise ConfigError(f"{label('embed')}: {len(members)} endpoints would run as many members: name three of the hosts")
    port = text["embed_peer_port"]
    if port and not (port.isascii() and port.isdigit()):
        raise ConfigError(f"{label('embed_peer_port')}={port}: write the number of a port")
    check_members(members, int(port) if port else None, secure=secure)
    tls, timeout = access.tls, text["embed_start_timeout"]
    return EmbedSettings(
        job=job,
        endpoints=tuple(sorted(each.authority for each in members)),
        directory=_absolute(text["embed_dir"]) or str(Path(tempfile.gettempdir()) / f"raftkv-embed-{os.getuid()}"),
        peer_port=int(port) if port else None,
        checkpoint_list=_absolute(text["embed_checkpoint_list"]),
        interval_s=_seconds(text["embed_checkpoint_list_interval"] or "1", label("embed_checkpoint_list_interval")),
        start_timeout_s=_seconds(timeout, label("embed_start_timeout")) if timeout else None,
        secret=secret,
        certificate=() if tls is None else tuple(_absolute(str(each)) for each in (tls.ca_file, tls.cert_file, tls.key_file)),
    )


def _secret(access: Access, label: Callable[[str], str]) -> str:
    if access.user:
        raise ConfigError(f"{label('embed')}: these members have no users: unset the user, and protect them with {SECRET}")
    check_certificate(access.tls)
    if SECRET not in os.environ:
        return ""
    check_secret(os.environ[SECRET], SECRET)  # also an empty one, which is a secret that a script has failed to read
    if access.tls is not None:
        raise ConfigError(f"{label('embed')}: use either {SECRET} or certificates, not both")
    return os.environ[SECRET]


def _absolute(path: str) -> str:
    if "://" in path:
        raise ConfigError(f"{path}: write a path of the file system")
    return path and str(Path(path).expanduser().absolute())


def _seconds(text: str, label: str) -> float:
    seconds = float(text) if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text) else duration_s(text)
    if seconds is None or seconds < 0:
        raise ConfigError(f"{label}={text}: write seconds, from 0 on")
    return seconds
