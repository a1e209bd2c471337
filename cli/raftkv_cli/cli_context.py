"""The context of all commands: the client with the global options, and output in the chosen format.

The client takes a tenth of a second to import, so modules import it only when a command contacts the cluster, not for --help.
"""

import os
import shutil
import sys
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import cache, wraps
from math import inf
from typing import TYPE_CHECKING, Any, BinaryIO, Concatenate

import click

from raftkv_cli.formats import OutputStyle, PrintableResponse, render
from raftkv_cli.formats.terminal import visible_bytes
from raftkv_cli.options.global_options import GlobalSettings, global_settings
from raftkv_cli.options.password import prompt_password
from raftkv_cli.processes.signals import run_interruptible
from raftkv_cli.progress import spinner

if TYPE_CHECKING:
    from ssl import SSLContext

    from raftkv.client import Client, TLSConfig

MAX_RESPONSE_BYTES = 2**31 - 1
"""The maximum of protobuf, as in etcdctl."""


@dataclass(frozen=True, slots=True)
class CliContext:
    """The connection settings and output format of one command line."""

    settings: GlobalSettings
    max_response_bytes: int = MAX_RESPONSE_BYTES

    def paging(self) -> CliContext:
        """The context for a command that repeats a read with fewer keys if its response is too large, which bounds its memory."""
        from raftkv.client.client import MAX_MESSAGE_BYTES

        return replace(self, max_response_bytes=MAX_MESSAGE_BYTES)

    def client(self, *endpoints: str, lasting: bool = False) -> Client:
        """A client for `endpoints`; default: those of --endpoints. `lasting`: it retries without a time limit."""
        from raftkv.client import Client

        settings = self.settings
        user, password = _credentials(settings)
        return Client(
            list(endpoints) or settings.endpoint_list(),
            timeout=inf if lasting else settings.command_timeout,
            dial_timeout=settings.dial_timeout,
            user=user,
            password=password,
            password_file=settings.password_file,
            tls=self.tls(),
            max_message_bytes=self.max_response_bytes,
            wait_for_ready=lasting,  # a user at a terminal should see at once that no endpoint listens
        )

    def tls(self) -> TLSConfig | None:
        """None: endpoints without https:// use plain text."""
        return _tls_config(self.settings) if self.settings.wants_tls() else _tls_of_own_job(self.settings)

    def tls_context(self) -> SSLContext:
        """The TLS context for HTTP requests that do not go through the client."""
        tls = self.tls() or _tls_config(self.settings)
        context = tls.context()
        context.check_hostname &= tls.server_name is None  # the authority of a user's secret serves only that user
        context.set_alpn_protocols(["http/1.1"])
        return context

    def call[T](self, operation: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        """Runs a coroutine with a client; returns its result."""

        async def run() -> T:
            async with self.client() as client:
                return await operation(client)

        return run_interruptible(run())

    def working_on(self, what: str) -> AbstractContextManager[None]:
        """Shows a spinner at a terminal. First checks the options and prompts for the password, which the spinner would hide."""
        self.client()
        return spinner(what)

    def style(self, *, values_only: bool = False, count_only: bool = False) -> OutputStyle:
        """The options of the output format for stdout."""
        width = shutil.get_terminal_size().columns if sys.stdout.isatty() else sys.maxsize
        return OutputStyle(hex=self.settings.hex, values_only=values_only, count_only=count_only, width=width)

    def show(self, response: PrintableResponse) -> None:
        """Prints a response in the format of --write-out."""
        self.write(render(self.settings.write_out, response, self.style()))

    def write(self, output: bytes) -> None:
        """Writes bytes to stdout. A terminal gets escapes in place of control characters."""
        write_all(sys.stdout.buffer, visible_bytes(output, keep="\n\t") if sys.stdout.isatty() else output)
        sys.stdout.buffer.flush()


def write_all(file: BinaryIO, data: bytes) -> None:
    """Writes all of the data. With PYTHONUNBUFFERED, a write to stdout may be partial."""
    rest = memoryview(data)
    while rest:
        rest = rest[file.write(rest) :]


def with_cli_context[**Parameters, T](command: Callable[Concatenate[CliContext, Parameters], T]) -> Callable[Parameters, T]:
    """Passes a CliContext to a command as its first argument."""

    @wraps(command)
    def wrapped(*args: Parameters.args, **kwargs: Parameters.kwargs) -> T:
        return command(CliContext(global_settings(click.get_current_context())), *args, **kwargs)

    return wrapped


def _tls_config(settings: GlobalSettings) -> TLSConfig:
    if bool(settings.cert) != bool(settings.key):
        raise click.UsageError("--cert and --key must be given together")
    from raftkv.client import TLSConfig

    files: dict[str, Any] = {
        "ca_file": settings.cacert or None,
        "cert_file": settings.cert or None,
        "key_file": settings.key or None,
    }
    return TLSConfig(**files, verify=not settings.insecure_skip_tls_verify)


@cache
def _tls_of_own_job(settings: GlobalSettings) -> TLSConfig | None:
    """Sends nothing unless this user has run an embedded or adopted job."""
    from raftkv.client.environment import secret_files
    from raftkv.client.transport.endpoint import parse_endpoints

    file = next(filter(os.path.isfile, secret_files()), None)
    if file is None or settings.user or "://" in settings.endpoints:
        return None
    from raftkv_cli.embedded_jobs import tls_for_job

    return tls_for_job(parse_endpoints(settings.endpoint_list()), file, settings.dial_timeout)


@cache
def _credentials(settings: GlobalSettings) -> tuple[str | None, str]:
    """Returns name and password. Prompts for the password at most once per command."""
    if not settings.user:
        return None, ""
    if settings.password:
        return settings.user, settings.password
    name, colon, password = settings.user.partition(":")
    if not name:
        raise click.UsageError("empty user name is not allowed")
    return name, password if colon or settings.password_file else prompt_password("Password: ")
