"""`raftkv lease`."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from raftkv.errors import LeaseNotFoundError, RaftKVError, RequestError
from raftkv.pb import rpc
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats.lease import LeaseGranted, LeaseList, LeaseRenewed, LeaseRevoked, LeaseTimeToLive
from raftkv_cli.options.parameter_types import LEASE, WholeDuration

if TYPE_CHECKING:
    from raftkv.client import Client

RETRY_S = 0.2
"""Pause between attempts to renew a lease while no node responds."""


@click.group("lease", cls=Group)
def lease() -> None:
    """Grant, show, renew and revoke leases."""


@lease.command(
    "grant",
    examples="""
    raftkv lease grant 60
    raftkv lease grant 60 -w json --hex
    """,
)
@click.argument("ttl", type=WholeDuration("s"))
@with_cli_context
def grant(cli: CliContext, /, *, ttl: int) -> None:
    """Grant a lease that expires after TTL (seconds, or 5m) unless it is renewed.

    Keys attached to it (put --lease ID) are deleted when it expires or is revoked.
    """
    with _prefixing_errors("failed to grant lease"):
        granted = cli.call(lambda client: client.lease_grant(ttl))
    cli.show(LeaseGranted(granted))


@lease.command("revoke", examples="raftkv lease revoke 694d5765fc71500b")
@click.argument("lease_id", metavar="ID", type=LEASE)
@with_cli_context
def revoke(cli: CliContext, /, *, lease_id: int) -> None:
    """Revoke a lease, and delete its keys."""
    with _prefixing_errors("failed to revoke lease"):
        revoked = cli.call(lambda client: client.lease_revoke(lease_id))
    cli.show(LeaseRevoked(lease_id, revoked))


@lease.command(
    "timetolive",
    examples="""
    raftkv lease timetolive 694d5765fc71500b
    raftkv lease timetolive 694d5765fc71500b --keys
    """,
)
@click.argument("lease_id", metavar="ID", type=LEASE)
@click.option("--keys", is_flag=True, help="List the attached keys.")
@with_cli_context
def time_to_live(cli: CliContext, /, *, lease_id: int, keys: bool) -> None:
    """Show the remaining time of a lease. The exit code is 1 if it does not exist."""
    found = cli.call(lambda client: client.lease_time_to_live(lease_id, keys=keys))
    cli.show(LeaseTimeToLive(found, keys))
    if found.TTL < 0:
        raise click.exceptions.Exit(1)


@lease.command("list", examples="raftkv lease list")
@with_cli_context
def lease_list(cli: CliContext, /) -> None:
    """List the ids of all leases."""
    cli.show(LeaseList(cli.call(lambda client: client.leases())))


@lease.command(
    "keep-alive",
    examples="""
    raftkv lease keep-alive 694d5765fc71500b
    raftkv lease keep-alive 694d5765fc71500b --once
    """,
)
@click.argument("lease_id", metavar="ID", type=LEASE)
@click.option("--once", is_flag=True, help="Renew the lease once and exit.")
@with_cli_context
def keep_alive(cli: CliContext, /, *, lease_id: int, once: bool) -> None:
    """Renew a lease periodically until it expires or is revoked.

    The exit code is 1 if the lease does not exist, or if the cluster is unreachable for the TTL of the lease.
    """
    renewals = cli.call(lambda client: _renew(cli, client, lease_id, once=once))
    if once and not renewals:
        raise LeaseNotFoundError
    if not once and cli.settings.write_out == "simple":
        cli.write(b"lease %016x expired or revoked.\n" % lease_id)
    if not renewals:
        raise click.exceptions.Exit(1)


async def _renew(cli: CliContext, client: Client, lease_id: int, *, once: bool) -> int:
    """Renews until the lease ends, and prints each renewal; returns their number."""
    renewals = 0
    response = await client.lease_keep_alive(lease_id)
    while response.TTL > 0:
        cli.show(LeaseRenewed(response))
        renewals += 1
        if once:
            break
        await asyncio.sleep(response.TTL / 3)
        response = await _renew_through_failures(client, lease_id, response.TTL * 2 / 3)
    return renewals


async def _renew_through_failures(client: Client, lease_id: int, seconds: float) -> rpc.LeaseKeepAliveResponse:
    """Retries while the lease cannot have expired. Raises the last error."""
    loop = asyncio.get_running_loop()
    end = loop.time() + seconds
    while True:
        try:
            return await client.lease_keep_alive(lease_id, timeout=max(end - loop.time(), RETRY_S))
        except RaftKVError as error:
            if not error.retryable or loop.time() + RETRY_S > end:
                raise
        await asyncio.sleep(RETRY_S)


@contextmanager
def _prefixing_errors(what: str) -> Iterator[None]:
    """Prefixes errors with the failed operation, as etcdctl does for these commands only."""
    try:
        yield
    except RequestError as error:
        raise click.ClickException(f"{what} ({error})") from error
