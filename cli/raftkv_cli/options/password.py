"""Reads passwords from the terminal, without echo, from a pipe, or from a file."""

import getpass
import sys
from pathlib import Path
from typing import NamedTuple

import click

from raftkv._runtime.setting_text import MAX_PASSWORD_BYTES, clean_text, has_stray_text
from raftkv_cli.files import MAX_TEXT_BYTES, decode_text, read_bytes, too_long
from raftkv_cli.options.parameter_types import is_unicode
from raftkv_cli.processes.signals import keyboard_interrupts


def prompt_password(prompt: str) -> str:
    """Prompts for a password."""
    if sys.stdin.isatty():
        with keyboard_interrupts():  # restores the echo of the terminal
            return getpass.getpass(prompt)
    click.echo(prompt)
    return read_stdin_line()


def prompt_new_password(user: str) -> str:
    """Prompts twice for the new password of a user.

    Raises:
        click.UsageError: the two passwords differ.
    """
    first = prompt_password(f"Password of {user}: ")
    if prompt_password(f"Type password of {user} again for confirmation: ") != first:
        raise click.UsageError("given passwords are different")
    return first


def read_stdin_line() -> str:
    """Reads one line of stdin, without a byte order mark and the line end."""
    line = sys.stdin.readline(MAX_TEXT_BYTES + 1)
    if len(line) > MAX_TEXT_BYTES:
        raise too_long("the password on standard input", MAX_TEXT_BYTES)
    if not line:
        raise click.UsageError("standard input has no password")
    if not is_unicode(line) or "\0" in line:
        raise click.UsageError("the password on standard input is not UTF-8")
    return line.removeprefix("\ufeff").rstrip("\r\n")


class PasswordLine(NamedTuple):
    """A password, and the number of its line in a file."""

    password: str
    number: int


def read_passwords(file: Path) -> dict[str, PasswordLine]:
    """Reads lines of NAME:PASSWORD; skips empty lines and comments. Errors name a line by its number, never by its text."""
    found: dict[str, PasswordLine] = {}
    for number, line in enumerate(decode_text(file, read_bytes(file, MAX_TEXT_BYTES)).split("\n"), 1):
        name, colon, password = line.partition(":")
        name = clean_text(name)
        if name.startswith("#") or not (name or colon):
            continue
        if problem := _problem_of(password) if name and colon else "is not NAME:PASSWORD":
            raise click.UsageError(f"{file}: line {number} {problem}")
        first = found.setdefault(name, PasswordLine(password, number))
        if first.password != password:
            raise click.UsageError(f"{file}: lines {first.number} and {number} have different passwords for one user")
    return found


def _problem_of(password: str) -> str:
    if not password:
        return "has an empty password"
    if len(password.encode()) > MAX_PASSWORD_BYTES:
        return f"has a password of more than {MAX_PASSWORD_BYTES} bytes"
    if has_stray_text(password):
        return (
            "has blanks, quotes, a comment or invisible characters around or in its password: remove them; if they belong to it, "
            "remove the line and use raftkv user passwd"
        )
    return ""
