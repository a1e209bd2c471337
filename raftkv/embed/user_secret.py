"""The secret of a user whose jobs have neither RAFTKV_EMBED_SECRET nor certificates. It is a file, created at its first use.

All jobs of the user share one authority, so the command line needs no job's name to connect.
"""

import os
import shlex
from contextlib import suppress
from pathlib import Path

from raftkv._runtime.atomic_file import replace_file
from raftkv.client.environment import secret_files
from raftkv.embed.secret import SECRET, check_secret
from raftkv.errors import ConfigError


def user_secret(directory: Path) -> str:
    """Without a writable home, the file is in `directory`, that of the members. Raises ConfigError."""
    in_home, on_host = map(Path, secret_files(str(directory)))
    with suppress(OSError):
        return read_secret(_created(in_home))
    make_private(on_host.parent)
    try:
        return read_secret(_created(on_host))
    except OSError as error:
        raise ConfigError(f"cannot create {in_home} or {on_host}: {error.strerror}. Set {SECRET}") from None


def read_secret(file: Path) -> str:
    """Raises OSError, ConfigError."""
    secret = file.read_text("utf-8-sig", "replace").strip()
    check_secret(secret, str(file))
    return secret


def _created(file: Path) -> Path:
    """Unlike a rename, a link never replaces the file of another node. That also holds on NFS."""
    if not file.exists():
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        fresh = file.with_name(f"{file.name}.{os.urandom(8).hex()}")
        replace_file(fresh, f"{os.urandom(32).hex()}\n".encode(), mode=0o600)
        try:
            with suppress(FileExistsError):
                file.hardlink_to(fresh)
        finally:
            fresh.unlink()
    return file


def other_secret(endpoint: str, first_host: str) -> str:
    """For a member that rejects this node's secret. All nodes name the same source, so that their files become equal."""
    problem = f"the member at {endpoint} has another secret, or belongs to another user"
    file = Path(secret_files()[0])
    if SECRET in os.environ or not file.exists():
        return f"{problem}. Set {SECRET} to the same value on all nodes"
    path = (
        f"~/{shlex.quote(str(file.relative_to(Path.home())))}" if file.is_relative_to(Path.home()) else shlex.quote(str(file))
    )
    host = f"[{first_host}]" if ":" in first_host else first_host
    return (
        f"{problem}. Run `scp -p {host}:{path} {path}` on each other host, and launch again. "
        f"In containers, set {SECRET} to the same value on all nodes"
    )


def make_private(directory: Path) -> None:
    """Another user could have created a folder with this name in /tmp, and could then replace the members' files."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        owner = directory.stat().st_uid
    except OSError as error:
        raise ConfigError(f"cannot create {directory} for the members: {error.strerror}") from None
    if owner not in {0, os.getuid()} or not os.access(directory, os.W_OK):
        raise ConfigError(f"{directory} belongs to another user: choose another folder for the members")
