"""Types of options and arguments that click lacks."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from raftkv._runtime.setting_text import duration_in, duration_s, not_a_duration, not_a_size, size_bytes

MAX_PORT = 65535
MAX_SECONDS = 290 * 365 * 86400
"""Go's durations are 64-bit numbers of nanoseconds."""


class DurationType(click.ParamType):  # type: ignore[type-arg]  # generic only from click 8.4 on
    """A duration such as `500ms`, `5s` or `1m30s`. The value is in seconds."""

    name = "duration"

    def __init__(self, *, may_be_zero: bool = False, likely_unit: str = "", bare: str = "") -> None:
        """`bare`: the unit of a number without one. Otherwise that is an error, which suggests `likely_unit`, or else seconds."""
        self._bare = bare
        self._likely_unit = likely_unit
        self._may_be_zero = may_be_zero

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, (int, float)):
            return float(value)
        seconds = duration_s(value, bare=self._bare)
        if seconds is None:
            self.fail(not_a_duration(value, self._likely_unit), param, ctx)
        if seconds == 0 and not self._may_be_zero:
            self.fail(f"{value!r} must be positive", param, ctx)
        if seconds >= MAX_SECONDS:
            self.fail(f"{value!r} is too long: at most 290 years", param, ctx)
        return seconds


class Number(click.IntRange):
    """A whole number, optionally with limits. Unlike click's own type, it describes them in words."""

    name = "number"

    def _describe_range(self) -> str:  # overrides click's `0<=x<=5`
        if self.min is None:
            return ""
        return f"{self.min} or more" if self.max is None else f"{self.min} to {self.max}"


class WholeDuration(Number):
    """A duration whose value is a whole number of `unit`, which is also the unit of a bare number: `90` or `1m30s`."""

    name = "duration"

    def __init__(self, unit: str, min: int | None = None, max: int | None = None) -> None:  # noqa: A002 - click's names
        super().__init__(min, max)
        self._unit = unit

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        with suppress(ValueError):
            return super().convert(int(value), param, ctx)
        count = duration_in(self._unit, value)
        if count is None:
            self.fail(not_a_duration(value), param, ctx)
        if count.denominator != 1:
            self.fail(f"{value!r} is not a multiple of 1{self._unit}", param, ctx)
        return super().convert(int(count), param, ctx)


class Seconds(click.FloatRange):
    """A duration in seconds, which is also the unit of a bare number: `0.5` or `500ms`."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        with suppress(ValueError):
            return super().convert(float(value), param, ctx)
        seconds = duration_s(value)
        if seconds is None:
            self.fail(not_a_duration(value), param, ctx)
        return super().convert(seconds, param, ctx)


class BytesType(click.ParamType):  # type: ignore[type-arg]  # generic only from click 8.4 on
    """An argument as bytes, which may be invalid UTF-8."""

    name = "bytes"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> bytes:  # noqa: ARG002 - click's signature
        return value if isinstance(value, bytes) else os.fsencode(value)


class PathType(click.Path):
    """A pathlib.Path. Rejects an empty path, which a shell variable that is not set leaves: Path("") is the working directory."""

    def __init__(self, **kwargs: Any) -> None:
        super().__init__(path_type=Path, **kwargs)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "":
            self.fail("the path is empty; is a variable not set?", param, ctx)
        try:
            return super().convert(expand_home(os.fspath(value)), param, ctx)
        except UnicodeEncodeError:
            self.fail(f"the locale of this process cannot encode {value!r}: set LC_ALL=C.UTF-8", param, ctx)


def expand_home(path: str) -> str:
    """Expands `~` and `$HOME`, as no shell does in files and in `--flag=~/data`.

    A path that exists as it is written stays so, because earlier versions have put data there.
    """
    expanded = os.path.expanduser(re.sub(r"^\$(HOME|\{HOME\})(?=/|$)", "~", path))  # noqa: PTH111 - Path raises for unknown users
    if expanded != path and os.path.lexists(path):
        click.echo(f"Warning: {path} means {Path(path).absolute()}, because that exists; move it to use {expanded}", err=True)
        return path
    return expanded


class SizeType(click.ParamType):  # type: ignore[type-arg]  # generic only from click 8.4 on
    """A number of bytes: `4096`, `64kB`, `10 MiB`, `8G`. `signed`: a bare number may be negative."""

    name = "size"

    def __init__(self, *, signed: bool = False) -> None:
        self._signed = signed

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int) or self._signed:
            with suppress(ValueError):
                return int(value)
        size = size_bytes(value)
        if size is None or size >= 1 << 63:
            self.fail(not_a_size(value), param, ctx)
        return size


class LeaseType(click.ParamType):  # type: ignore[type-arg]  # generic only from click 8.4 on
    """A lease id in hexadecimal, as commands print it, with or without `0x`. See `parse_lease_id`."""

    name = "hex id"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        found = parse_lease_id(value)
        if found is None:
            self.fail(f"{value!r} is not a lease id in hexadecimal; -w json prints such ids with --hex", param, ctx)
        return found


def is_unicode(text: str) -> bool:
    """Whether the text is valid UTF-8. Python represents invalid bytes of the command line as surrogates."""
    return not any("\ud800" <= character <= "\udfff" for character in text)


def parse_lease_id(text: str) -> int | None:
    """Returns the lease id, or None for other texts.

    -w json prints ids as decimal numbers, as etcdctl does. Nearly all of them have 17 digits or more, which is too long for a
    hexadecimal id.
    """
    if re.fullmatch(r"[0-9]{17,19}", text):
        found = int(text)
    elif re.fullmatch(r"(0[xX])?[0-9a-fA-F]{1,16}", text):
        found = int(text, 16)
    else:
        return None
    return found if found < 1 << 63 else None


def parse_listen_address(text: str) -> tuple[str, int]:
    """Returns host and port of `--listen`. Raises click.UsageError."""
    host, colon, port = text.rpartition(":")
    if not colon or not re.fullmatch("[0-9]{1,5}", port) or int(port) > MAX_PORT:
        raise click.UsageError(f"--listen: {text!r} must look like HOST:PORT")
    return host.strip("[]"), int(port)


DURATION = DurationType(bare="s")
DURATION_OR_ZERO = DurationType(may_be_zero=True, bare="s")
BYTES = BytesType()
SIZE = SizeType()
LEASE = LeaseType()
REVISION = Number(min=0)
