"""`raftkv cert`: a certificate authority for one cluster."""

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING

import click

from raftkv.errors import ConfigError
from raftkv_cli.command import Group
from raftkv_cli.options.parameter_types import DurationType, PathType

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

    from raftkv._cluster.tls.authority import Authority

DURATION = DurationType(likely_unit="d")
CA_VALIDITY, VALIDITY = "10y", "1y"
_DIRECTORY = click.option(
    "--dir", "folder", type=PathType(file_okay=False), default="pki", show_default=True, help="Directory of the CA."
)
_VALID_FOR = click.option("--valid-for", type=DURATION, default=VALIDITY, show_default=True, help="Validity, such as 90d.")


@click.group("cert", cls=Group)
def cert() -> None:
    """Create, renew and revoke certificates.

    Writes NAME.pem and NAME.key.pem. Only `renew --new-key` overwrites a key. Needs no cluster.
    """


@cert.command("ca", examples="raftkv cert ca")
@_DIRECTORY
@click.option("--valid-for", type=DURATION, default=CA_VALIDITY, show_default=True, help="Validity.")
def ca(*, folder: Path, valid_for: float) -> None:
    """Create a certificate authority.

    Members and clients need ca.pem. Keep ca.key.pem to yourself: it gives full access to the cluster.
    """
    authority = _authority(folder, valid_for)
    _report("Created", authority.create(), valid_for, *authority.files("ca"))


@cert.command("member", examples="raftkv cert member a --host a.example.org --host 10.0.0.1")
@click.argument("name")
@click.option("--host", "hosts", multiple=True, help="Name or address in its URLs; may be repeated.  [default: NAME]")
@_DIRECTORY
@_VALID_FOR
def member(*, name: str, hosts: tuple[str, ...], folder: Path, valid_for: float) -> None:
    """Create the certificate of a member, for --cert-file and --peer-cert-file.

    As a client certificate, it authenticates the user raftkv-member.
    """
    authority = _authority(folder, valid_for)
    names = [_host(host.strip()) for host in ",".join(hosts or [name]).split(",")]
    _report("Created", authority.issue_member(name, names), valid_for, *authority.files(name))


@cert.command("client", examples="raftkv cert client root")
@click.argument("user")
@_DIRECTORY
@_VALID_FOR
def client(*, user: str, folder: Path, valid_for: float) -> None:
    """Create a client certificate, which authenticates USER at members with --client-cert-auth."""
    authority = _authority(folder, valid_for)
    _report("Created", authority.issue_client(user), valid_for, *authority.files(user))


@cert.command("renew", examples="raftkv cert renew a b c root\nraftkv cert renew ca\nraftkv cert renew alice --new-key")
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@_DIRECTORY
@click.option("--valid-for", type=DURATION, help=f"Validity from now on.  [default: {VALIDITY}; {CA_VALIDITY} for ca]")
@click.option("--new-key", is_flag=True, help="Also replace NAME.key.pem. The old key works until you revoke it.")
def renew(*, names: tuple[str, ...], folder: Path, valid_for: float | None, new_key: bool) -> None:
    """Renew certificates, with the same hosts and by default the same keys.

    Then copy them to their machines; members need no restart. Certificates stay valid when their CA is renewed.
    """
    failures: dict[str, None] = {}
    for name in sorted(names, key=lambda name: name != "ca"):  # the authority limits the validity of the others
        seconds = valid_for or DURATION(CA_VALIDITY if name == "ca" else VALIDITY)
        authority = _authority(folder, seconds)
        try:
            _report("Renewed", authority.renew(name, new_key=new_key), seconds, *authority.files(name)[: 1 + new_key])
            if name == "ca" and authority.revocation_list.exists():
                click.echo(f"Renewed {authority.revocation_list}; copy it to the members, too")
        except ConfigError as error:
            failures[str(error)] = None
    if failures:
        raise ConfigError("; ".join(failures))


@cert.command(
    "revoke",
    examples="""
    raftkv cert revoke alice --recorded-only
    raftkv cert revoke alice --recorded-only --old-keys
    raftkv cert revoke --file copy-of-alice.pem
    raftkv cert revoke
    """,
)
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option("--old-keys", is_flag=True, help="Revoke only the keys that `renew --new-key` has replaced.")
@click.option(
    "--file", "copies", type=PathType(dir_okay=False), multiple=True, help="Revoke this certificate; may be repeated."
)
@click.option(
    "--recorded-only",
    is_flag=True,
    help="Needed with NAME: accept that its certificates from raftkv 0.9, other tools or other folders stay valid.",
)
@_DIRECTORY
def revoke(*, names: tuple[str, ...], old_keys: bool, recorded_only: bool, copies: tuple[Path, ...], folder: Path) -> None:
    """Revoke certificates, including those that renewals have replaced.

    Writes ca.crl, which is valid as long as the CA. Copy it to the members, for --client-crl-file and --peer-crl-file; they reload it
    without a restart, and keep existing connections open. Without NAME, it only writes the list, which may be empty.
    """
    if old_keys and not names:
        raise click.UsageError("--old-keys needs a NAME")
    if names and not recorded_only:
        raise click.UsageError(
            f"nothing was revoked, because {folder} has no record of certificates from raftkv 0.9, other tools or other folders, "
            "which would stay valid. Pass --recorded-only, and a copy of each such certificate with --file"
        )
    authority = _authority(folder, DURATION(CA_VALIDITY))
    added, written = authority.revoke(names, copies, old_keys=old_keys)
    click.echo(
        f"Revoked {added} certificate{'' if added == 1 else 's'}. {authority.revocation_list} lists {len(written)}, "
        f"valid until {written.next_update_utc:%Y-%m-%d %H:%M} UTC; copy it to the members"
    )


def _authority(folder: Path, valid_for: float) -> Authority:
    from raftkv._cluster.tls.authority import Authority

    return Authority(folder, datetime.now(UTC), timedelta(seconds=valid_for))


def _host(text: str) -> str:
    with suppress(ValueError):
        return str(ip_address(text.strip("[]")))
    with suppress(UnicodeError):
        if re.fullmatch(r"(\*\.)?[\w.-]+", text):
            return text.encode("idna").decode()
    raise click.UsageError(f"--host: {text!r} is not a host name or an address; write it without scheme and port")


def _report(action: str, certificate: Certificate, valid_for: float, *files: Path) -> None:
    expiry = certificate.not_valid_after_utc
    click.echo(f"{action} {' and '.join(map(str, files))}, valid until {expiry:%Y-%m-%d %H:%M} UTC")
    if (expiry - certificate.not_valid_before_utc).total_seconds() < valid_for:
        click.echo("Warning: the authority expires then. For a longer validity: raftkv cert renew ca NAME", err=True)
