"""`raftkv client`: the connections of all members."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from raftkv.errors import Code, RequestError
from raftkv.pb.clients import ClientStatus, ListClientsRequest, ListClientsResponse, MemberClients
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats import go
from raftkv_cli.formats.printable import Field, Tabular
from raftkv_cli.formats.terminal import echo, visible

if TYPE_CHECKING:
    from raftkv.client import Client

NAMES = ["MEMBER", "USER", "ADDRESS", "PROTOCOL", "AGE", "WATCHES", "LEASES", "REQUESTS"]


@click.group("client", cls=Group)
def client() -> None:
    """List the connected clients."""


@client.command(
    "list",
    tabular=True,
    examples="""
    raftkv client list
    raftkv client list --user root -w json
    """,
)
@with_cli_context
def list_clients(cli: CliContext, /) -> None:
    """List the connections of all members, including that of this command.

    LEASES counts the leases that a connection has renewed and that still exist; -w json has their ids. Needs the role root.
    Members that cannot list their clients are reported on stderr, and the exit code is 1. etcd does not support this command.
    """
    response = cli.call(lambda connected: _list(connected, cli.settings.endpoint_list()))
    cli.show(ClientList(response))
    missing = [member for member in response.members if member.error]
    for member in missing:
        echo(f"Error: the list is incomplete: member {_name(member)} {member.error}", err=True)
    if missing:
        raise click.exceptions.Exit(1)


async def _list(connected: Client, endpoints: list[str]) -> ListClientsResponse:
    """During an upgrade, only some endpoints know the method."""
    from raftkv.client.transport.method import Method, Repeat

    method = Method("/raftkv.v1.Clients/List", ListClientsResponse, Repeat.ALWAYS)
    for endpoint in (None, *endpoints):
        try:
            return await connected.call(method, ListClientsRequest(), endpoint=endpoint)
        except RequestError as error:
            if error.code != Code.UNIMPLEMENTED and not (endpoint and error.code == Code.UNAVAILABLE):
                raise
    raise click.ClickException(
        "this member cannot list clients: it is etcd, or raftkv 0.9 or older. Use --endpoints with an upgraded member"
    )


def _name(member: MemberClients) -> str:
    return member.name or f"{member.id:x}"


@dataclass(frozen=True, slots=True)
class ClientList(Tabular):
    """One row for each connection."""

    message: ListClientsResponse

    def value(self) -> object:
        return {
            "clients": [_record(member, one) for member in self.message.members for one in member.clients],
            "missing_members": [{"member": _name(each), "error": each.error} for each in self.message.members if each.error],
        }

    def table(self) -> tuple[list[str], list[list[str]]]:
        return NAMES, [_row(member, one) for member in self.message.members for one in member.clients]

    def fields(self) -> Iterator[Field]:
        for row in self.table()[1]:
            yield from zip(NAMES, row, strict=True)
            yield "", ""


def _row(member: MemberClients, one: ClientStatus) -> list[str]:
    age = go.duration(one.age_ms // 1000)
    counts = map(str, (one.watches, one.leases, one.requests))
    return [visible(_name(member)), visible(one.user) or "-", one.address, one.protocol, age, *counts]


def _record(member: MemberClients, one: ClientStatus) -> dict[str, object]:
    return {
        "member": _name(member),
        "user": one.user,
        "address": one.address,
        "protocol": one.protocol,
        "age_seconds": one.age_ms / 1000,
        "watches": one.watches,
        "leases": one.leases,
        "lease_ids": [f"{lease:x}" for lease in one.lease_ids],
        "requests": one.requests,
    }
