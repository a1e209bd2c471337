"""`raftkv version`: the versions of raftkv, its API and Python, and whether the server is compiled."""

from platform import python_version

import click

from raftkv import __version__, build
from raftkv_cli.command import Command

API_VERSION = "3.6"
VERSION_TEXT = f"raftkv version: {__version__}\nAPI version: {API_VERSION}\nBuild: {build()}, Python {python_version()}"


@click.command("version", cls=Command, tabular=True, examples="raftkv version")
def version() -> None:
    """Print the version."""
    click.echo(VERSION_TEXT)
