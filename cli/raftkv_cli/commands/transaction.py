"""`raftkv txn`. The commands get, put and del parse the operations of its text."""

import os
import sys
from typing import Any

import click

from raftkv.pb import rpc
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command, GoFlagCommand
from raftkv_cli.commands import key_value
from raftkv_cli.files import stdin_lines
from raftkv_cli.options.global_options import GlobalOption
from raftkv_cli.options.request_arguments import delete_arguments, put_arguments, range_arguments
from raftkv_cli.options.transaction_text import TransactionText, TransactionTextError, read_transaction


@click.command(
    "txn",
    cls=Command,
    examples=r"""
    raftkv txn < takeover.txt

    where takeover.txt holds compares, requests if all hold, requests if not, an empty line after each:

        value("/jobs/7/owner") = "worker-3"
        mod("/jobs/7/state") > "0"

        put /jobs/7/owner "worker-4"
        put /jobs/7/note "taken\nover"

        get /jobs/7/owner
    """,
)
@click.option("-i", "--interactive", is_flag=True, help="Print a prompt for each part.")
@with_cli_context
def txn(cli: CliContext, /, *, interactive: bool) -> None:
    """Execute several operations as one transaction.

    Reads three parts from stdin, each terminated by an empty line: compares (value, version, create, mod or lease of a key;
    = != < >), requests if all compares succeed, and requests otherwise. Requests are get, put and del with their options.
    """
    parts = read_transaction(stdin_lines("the transaction on stdin"), _announce if interactive else _discard)
    success, failure = operations(parts)
    cli.show(cli.call(lambda client: client.txn(parts.compares, success, failure)))


def operations(parts: TransactionText) -> tuple[list[rpc.RequestOp], list[rpc.RequestOp]]:
    """Returns the requests for success and for failure of the compares."""
    return [parse_operation(words) for words in parts.success], [parse_operation(words) for words in parts.failure]


def parse_operation(words: list[bytes]) -> rpc.RequestOp:
    """Parses one get, put or del."""
    name = os.fsdecode(words[0])
    if name not in _COMMANDS:
        raise TransactionTextError(f"unknown request {name!r} in a transaction: use get, put or del")
    try:
        return _request(name, _arguments(_COMMANDS[name], words[1:]))
    except click.UsageError as error:
        raise TransactionTextError(f"{name} in a transaction: {error.format_message()}") from error


def _request(name: str, arguments: dict[str, Any]) -> rpc.RequestOp:
    from raftkv.client import Delete, Get, Put

    if name == "get":
        if arguments.pop("max_staleness") is not None:
            raise click.UsageError("--max-staleness is not supported in a transaction")
        for flag in ("stream", "raw"):
            if arguments.pop(flag):
                raise click.UsageError(f"--{flag} is not supported in a transaction")
        arguments.pop("print_value_only")
        return Get(**range_arguments(**arguments))
    if arguments.pop("ttl", None):
        raise click.UsageError("--ttl is not supported in a transaction: grant a lease before, and use --lease")
    return Put(**put_arguments(**arguments)) if name == "put" else Delete(**delete_arguments(**arguments))


def _arguments(command: click.Command, words: list[bytes]) -> dict[str, Any]:
    """Parses the arguments of a command, without --help and variables."""
    own = [parameter for parameter in command.params if not isinstance(parameter, GlobalOption)]
    parser = GoFlagCommand(command.name, params=own, add_help_option=False)
    context = parser.make_context(command.name, [os.fsdecode(word) for word in words])
    return dict(context.params)


_COMMANDS = {"get": key_value.get, "put": key_value.put, "del": key_value.delete}


def _announce(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def _discard(text: str) -> None:
    pass
