"""The command `raftkv-chaos`: the simulator (`sim`), real processes (`run`), planted bugs (`mutants`), a user's training (`rehearse`)."""

import sys
import traceback
from collections.abc import Iterable
from importlib import import_module
from importlib.util import find_spec
from typing import cast

import click

from raftkv_cli.main import exit_on_signals_as_process_1

INTERRUPTED = 2
"""Exit code for "no result". 1 would report a violation."""
MODULES = {
    "run": "raftkv_chaos.live.command",
    "sim": "raftkv_chaos.sim.command",
    "mutants": "raftkv_chaos.mutants.command",
    "rehearse": "raftkv_chaos.rehearse.command",
    "programs": "raftkv_chaos.sim.programs.command",
}
"""The module of each command, which defines it under the same name."""


class Names(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.1
    """Comma-separated names from a fixed set; `none` is the empty list."""

    def __init__(self, known: Iterable[str], name: str = "names") -> None:
        self.choices = list(known)
        self.name = name

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, ...]:
        """Parses the option; drops duplicates."""
        names = tuple(dict.fromkeys(name.strip() for name in str(value).split(",") if name.strip() not in {"", "none"}))
        if unknown := [name for name in names if name not in self.choices]:
            self.fail(f"unknown: {', '.join(unknown)}. Choose from {', '.join(self.choices)}", param, ctx)
        return names


@click.command("mutants", context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
def _mutants_without_checkout() -> None:
    """Plant each bug of the catalogue, one at a time, and report what finds it.

    Needs a checkout of the repository, because the catalogue and the tests are not installed.
    """
    raise click.ClickException("run this command in a checkout of the repository: make mutants")


class _Commands(click.Group):
    """Imports a command when it is used: the simulator loads the whole server, which takes a second."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - the interface of click
        return sorted(MODULES)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002 - as above
        if cmd_name == "mutants" and find_spec("raftkv_chaos.mutants") is None:
            return _mutants_without_checkout
        module = MODULES.get(cmd_name)
        return None if module is None else cast("click.Command", getattr(import_module(module), cmd_name))


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
def cli() -> None:
    """Run raftkv under faults and check what its clients observed, or rehearse your own training."""


def main() -> None:
    """Runs the command line of this process and exits."""
    exit_on_signals_as_process_1()
    try:
        cli.main(sys.argv[1:], prog_name="raftkv-chaos", standalone_mode=False)
    except click.ClickException as error:
        error.show()
        sys.exit(error.exit_code)
    except click.Abort:
        click.echo("interrupted: no result", err=True)
        sys.exit(INTERRUPTED)
    except Exception:  # noqa: BLE001  (Python would exit with 1)
        traceback.print_exc()
        sys.exit(INTERRUPTED)


if __name__ == "__main__":
    main()
