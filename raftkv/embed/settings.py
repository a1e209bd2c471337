"""The options of a job that runs its own members: `--rdzv-conf embed=true,...`, or RAFTKV_EMBED and so on for JAX."""

import hashlib
import os
import re
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from raftkv import require
from raftkv._runtime.file_times import refresh, refresh_tree
from raftkv._runtime.setting_text import clean_text, has_stray_joiner, misplaced_data
from raftkv.client import TLSConfig
from raftkv.client.environment import Access, embed_folder_name
from raftkv.client.jobs.options import EMBED_OPTIONS, Options
from raftkv.client.transport.endpoint import parse_endpoints
from raftkv.embed.member import check_certificate, check_members
from raftkv.embed.secret import OPEN, SECRET, certificates_from, check_secret
from raftkv.embed.user_secret import user_secret
from raftkv.errors import ConfigError

OPTIONS = tuple(EMBED_OPTIONS)
MAX_MEMBERS = 7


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
    has_user_secret: bool = False
    """Whether `secret` is the default. The cluster then has the name and the peer URLs of one without TLS, and so opens its data."""
    certificate: tuple[str, ...] = ()
    """The files of the authority, the certificate and its key; empty: none."""
    forwarded: bool = False
    """Of this node alone: the only endpoint is no address of its host, but leads to it, as that of a Service does."""

    @property
    def cluster(self) -> str:
        """The name of the job's cluster. Members and nodes that would compute another one are kept apart."""
        has_tls = bool(self.secret or self.certificate) and not self.has_user_secret
        identity = repr((self.job, self.endpoints, self.peer_port, has_tls))
        readable = re.sub(r"[^A-Za-z0-9_-]", "_", self.job)[:40]
        return f"{readable}-{hashlib.sha256(identity.encode(errors='replace')).hexdigest()[:12]}"

    @property
    def tls(self) -> TLSConfig | None:
        """Of `certificate`."""
        if not self.certificate:
            return None
        ca_file, cert_file, key_file = self.certificate
        return TLSConfig(ca_file=ca_file, cert_file=cert_file, key_file=key_file)

    def certificates(self, cluster: str, hosts: Sequence[str], folder: Path) -> TLSConfig:
        """As `certificates_from`, for `secret`."""
        return certificates_from(self.secret, None if self.has_user_secret else cluster, hosts, folder)

    def folder(self, endpoint: str) -> Path:
        """The folder of one member."""
        return Path(self.directory) / f"{self.cluster}-{self.endpoints.index(endpoint) + 1}"

    def refresh_times(self, folder: Path) -> None:
        """Of one of the job's folders, and of `directory` itself unless that is the user's. Blocks."""
        refresh_tree(folder)
        if Path(self.directory).name == embed_folder_name():
            refresh(Path(self.directory))


def embed_settings(job: str, access: Access, given: Mapping[str, Any], label: Callable[[str], str]) -> EmbedSettings | None:
    """Returns None unless `embed` is true. `label` names an option in errors. Raises ConfigError."""
    options = Options(given, label)
    if not options["embed"]:
        if not options.text("embed") and (needless := [name for name in OPTIONS if options.text(name)]):
            raise ConfigError(f"{label(needless[0])} needs {label('embed')}=true")
        return None
    require("rocksdict", label("embed"))
    secret = _secret(access, label)
    has_user_secret = SECRET not in os.environ and access.tls is None
    secure = bool(secret or access.tls) or has_user_secret
    members = parse_endpoints(access.endpoints, tls=secure)
    if len(members) > MAX_MEMBERS:
        raise ConfigError(f"{label('embed')}: {len(members)} endpoints would run as many members: name three of the hosts")
    port, tls = options["embed_peer_port"], access.tls
    check_members(members, port, secure=secure)
    for name in ("embed_dir", "embed_checkpoint_list"):
        if has_stray_joiner(options.text(name)):
            raise ConfigError(f"{label(name)}: {options.text(name)!r} has zero-width characters: remove them")
        path = _absolute(options.text(name))
        if (problem := misplaced_data(path)) and not Path(path).exists():
            raise ConfigError(f"{label(name)}: {problem}")
    directory = _absolute(options.text("embed_dir")) or str(Path(tempfile.gettempdir()) / embed_folder_name())
    return EmbedSettings(
        job=job,
        endpoints=tuple(sorted(each.authority for each in members)),
        directory=directory,
        peer_port=port,
        checkpoint_list=_absolute(options.text("embed_checkpoint_list")),
        interval_s=options["embed_checkpoint_list_interval"],
        start_timeout_s=options["embed_start_timeout"],
        secret=user_secret(Path(directory)) if has_user_secret else secret,
        has_user_secret=has_user_secret,
        certificate=() if tls is None else tuple(_absolute(str(each)) for each in (tls.ca_file, tls.cert_file, tls.key_file)),
    )


def _secret(access: Access, label: Callable[[str], str]) -> str:
    if access.user:
        raise ConfigError(f"{label('embed')}: these members have no users, because a secret protects them: unset the user")
    check_certificate(access.tls)
    if clean_text(os.environ.get(SECRET, OPEN)).lower() == OPEN:
        return ""
    check_secret(os.environ[SECRET], SECRET)  # also an empty one, which is a secret that a script has failed to read
    if access.tls is not None:
        raise ConfigError(f"{label('embed')}: use either {SECRET} or certificates, not both")
    return os.environ[SECRET]


def _absolute(path: str) -> str:
    if "://" in path:
        raise ConfigError(f"{path}: write a path of the file system")
    return path and str(Path(path).expanduser().absolute())
