"""`raftkv quota`: limits of prefixes."""

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats.auth import ChangeDone
from raftkv_cli.formats.quota import QuotaDetails, QuotaList
from raftkv_cli.options.parameter_types import BYTES, SIZE, Number

_PREFIX = click.argument("prefix", type=BYTES)
_ROLE = click.option("--role", default="", help="Quota for users with this role.  [default: the quota for all users]")
_COUNT = Number(0)


@click.group("quota", cls=Group)
def quota() -> None:
    """Limit the size, watches and request rate of prefixes."""


@quota.command(
    "set",
    examples="""
    raftkv quota set /jobs/ --bytes 64MiB --keys 10000
    raftkv quota set /jobs/ --role guests --requests-per-second 50 --watches 100
    raftkv quota set '' --bytes 1GiB
    """,
)
@_PREFIX
@_ROLE
@click.option("--bytes", "max_bytes", type=SIZE, help="Maximum size of the current keys and values: 4096, 64kB, 64MiB.")
@click.option("--keys", "max_keys", type=_COUNT, help="Maximum number of keys.")
@click.option("--watches", "max_watches", type=_COUNT, help="Maximum number of open watches on each member.")
@click.option("--requests-per-second", type=_COUNT, help="Maximum number of requests per second on each member.")
@with_cli_context
def set_quota(
    cli: CliContext,
    /,
    *,
    prefix: bytes,
    role: str,
    max_bytes: int | None,
    max_keys: int | None,
    max_watches: int | None,
    requests_per_second: int | None,
) -> None:
    """Limit the keys that start with PREFIX.

    Replaces the quota of this prefix and role. 0 allows nothing. An empty PREFIX means all keys.
    """
    if (max_bytes, max_keys, max_watches, requests_per_second) == (None, None, None, None):
        raise click.UsageError("give at least one of --bytes, --keys, --watches, --requests-per-second")
    response = cli.call(
        lambda client: client.quota_set(
            prefix,
            role=role,
            max_bytes=max_bytes,
            max_keys=max_keys,
            max_watches=max_watches,
            requests_per_second=requests_per_second,
        )
    )
    cli.show(ChangeDone(b"Quota of %s is set" % _describe(prefix, role), response))


@quota.command(
    "get",
    tabular=True,
    examples="""
    raftkv quota get /jobs/
    raftkv quota get /jobs/ --role guests -w json
    """,
)
@_PREFIX
@_ROLE
@with_cli_context
def get_quota(cli: CliContext, /, *, prefix: bytes, role: str) -> None:
    """Show a quota and its usage."""
    cli.show(QuotaDetails(cli.call(lambda client: client.quota_get(prefix, role=role))))


@quota.command("list", tabular=True, examples="raftkv quota list")
@with_cli_context
def list_quotas(cli: CliContext, /) -> None:
    """List all quotas and their usage.

    Bytes and keys are counted by the cluster, watches and rejected requests by the member that responds.
    """
    from raftkv.client.admin_methods import QUOTA_LIST
    from raftkv.pb.quota import ListQuotasRequest

    cli.show(QuotaList(cli.call(lambda client: client.call(QUOTA_LIST, ListQuotasRequest()))))


@quota.command("remove", examples="raftkv quota remove /jobs/ --role guests")
@_PREFIX
@_ROLE
@with_cli_context
def remove_quota(cli: CliContext, /, *, prefix: bytes, role: str) -> None:
    """Remove a quota."""
    response = cli.call(lambda client: client.quota_remove(prefix, role=role))
    cli.show(ChangeDone(b"Quota of %s is removed" % _describe(prefix, role), response))


def _describe(prefix: bytes, role: str) -> bytes:
    """Returns the name of a quota for messages."""
    whose = b" for role " + role.encode() if role else b""
    return (b"prefix " + prefix if prefix else b"all keys") + whose
