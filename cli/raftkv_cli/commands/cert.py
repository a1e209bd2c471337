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

    from raftkv.tls.authority import Authority

DURATION = DurationType(likely_unit="d")
CA_VALIDITY, VALIDITY = "10y", "1y"
_DIRECTORY = click.option(
    "--dir", "folder", type=PathType(file_okay=False), default="pki", show_default=True, help="Directory of the CA."
)
_VALID_FOR = click.option("--valid-for", type=DURATION, default=VALIDITY, show_default=True, help="Validity, such as 90d.")


@click.group("cert", cls=Group)
def cert() -> None:
    """Create and renew certificates for members and clients.

    Writes NAME.pem and NAME.key.pem, and never overwrites a key. Needs no cluster.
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


@cert.command("renew", examples="raftkv cert renew a b c root\nraftkv cert renew ca")
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@_DIRECTORY
@click.option("--valid-for", type=DURATION, help=f"Validity from now on.  [default: {VALIDITY}; {CA_VALIDITY} for ca]")
def renew(*, names: tuple[str, ...], folder: Path, valid_for: float | None) -> None:
    """Renew certificates, with the same keys and hosts.

    Then copy them to their machines; members need no restart. Certificates stay valid when their CA is renewed.
    """
    failures: dict[str, None] = {}
    for name in sorted(names, key=lambda name: name != "ca"):  # the authority limits the validity of the others
        seconds = valid_for or DURATION(CA_VALIDITY if name == "ca" else VALIDITY)
        authority = _authority(folder, seconds)
        try:
            _report("Renewed", authority.renew(name), seconds, authority.files(name)[0])
        except ConfigError as error:
            failures[str(error)] = None
    if failures:
        raise ConfigError("; ".join(failures))


def _authority(folder: Path, valid_for: float) -> Authority:
    from raftkv.tls.authority import Authority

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
