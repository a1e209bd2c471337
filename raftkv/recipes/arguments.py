"""Checks the arguments that programs pass to the client and the recipes.

    seconds("timeout", 2.5)       2.5       a time: any number from 0 on; math.inf: no limit
    ttl("ttl", 2.5)               2.5       a finite time above 0; `whole_ttl` rounds it up for a lease
    whole("limit", 10.0)          10        a count, revision or id: a whole number from 0 on
    lease_id(lease)               7587...   a lease object, or its id
    text(b"jobs", "a name")       "jobs"    a name as str, or as UTF-8 bytes
    data("10.0.0.3")              b"10..."  a value as str or bytes

Anything else (NaN, a negative number, a bool, a string instead of a number) raises ArgumentError.
"""

from contextlib import suppress
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction, signature
from math import ceil, isfinite
from numbers import Real
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Protocol

from raftkv.errors import ArgumentError
from raftkv.pb import rpc

MAX_INT64 = 2**63 - 1
DEFAULT_TTL_S = 10.0
"""Default TTL in seconds, after which a holder that died or was disconnected loses what it holds."""
MAX_ATTEMPTS = 10
"""Number of failed attempts after which an item of a queue becomes a dead letter."""
RETRY_DELAY_S = 1.0
"""The pause after the first failed attempt at an item of a queue. It doubles with each further failure."""
_OUTSIDE_OF_TERM = "whose body would not run during the term: pass a function that runs it to its end"
_FRAMES: dict[type, str] = {GeneratorType: "gi_frame", AsyncGeneratorType: "ag_frame", CoroutineType: "cr_frame"}


class HasLease(Protocol):
    """A lease object, such as HeldLease and BlockingLease."""

    @property
    def id(self) -> int:
        """The id of the lease; 0 before it is granted."""
        ...


LeaseId = int | HasLease | rpc.LeaseGrantResponse
"""A lease: its id, or an object that has it."""


def seconds(name: str, value: float) -> float:
    """A timeout. Raises ArgumentError with the name of the argument."""
    number = _number(value)
    if number is None or not number >= 0:  # false for NaN
        raise ArgumentError(f"{name} must be a number of seconds from 0 on, not {value!r}")
    return number


def finite_seconds(name: str, value: float) -> float:
    """A time that may be 0, but not infinite. Raises ArgumentError."""
    number = seconds(name, value)
    if not isfinite(number):
        raise ArgumentError(f"{name} must be a finite number of seconds, not {value!r}")
    return number


def optional_seconds(name: str, value: float | None) -> float | None:
    """As `seconds`, for arguments that may be None."""
    return None if value is None else seconds(name, value)


def optional_grace(name: str, value: float | None) -> float | None:
    """As `finite_seconds`, for arguments that may be None."""
    return None if value is None else finite_seconds(name, value)


def ttl(name: str, value: float) -> float:
    """A TTL, or another time that must be neither 0 nor infinite. Raises ArgumentError."""
    number = _number(value)
    if number is None or not (number > 0 and isfinite(number)):
        raise ArgumentError(f"{name} must be a finite number of seconds above 0, not {value!r}")
    return number


def whole_ttl(name: str, value: float) -> int:
    """A TTL in whole seconds, as leases have it, rounded up. Raises ArgumentError."""
    rounded = ceil(ttl(name, value))
    if rounded > MAX_INT64:  # the request cannot hold it; the server rejects others that are too long
        raise ArgumentError(f"{name} is too long for a lease: {value!r} seconds")
    return rounded


def whole(name: str, value: float, *, least: int = 0) -> int:
    """A count, revision or id. Raises ArgumentError."""
    if type(value) is int and least <= value <= MAX_INT64:
        return value
    number = _number(value)
    if number is None or number % 1 or not least <= number <= MAX_INT64:
        allowed = "a whole number" if least < 0 else f"a whole number from {least} on"
        raise ArgumentError(f"{name} must be {allowed}, not {value!r}")
    return int(number)


def lease_id(lease: LeaseId, name: str = "lease") -> int:
    """The id of a lease; 0: none. Raises ArgumentError, also for a lease object before its `with` block."""
    if type(lease) is int and 0 <= lease <= MAX_INT64:
        return lease
    granted = lease.ID if isinstance(lease, rpc.LeaseGrantResponse) else getattr(lease, "id", None)
    if granted == 0:
        raise ArgumentError(f"{name}: this lease is not granted yet: use it inside its `with` block")
    try:
        return whole(name, lease if granted is None else granted)  # type: ignore[arg-type]  # `whole` rejects other types
    except ArgumentError:
        raise ArgumentError(f"{name} must be a lease or the id of one, not {lease!r}") from None


def text(name: str | bytes, what: str = "a name") -> str:
    """A name of a recipe or job. Raises ArgumentError."""
    if isinstance(name, str):
        _encoded(name, what)
        return name
    if isinstance(name, bytes):
        try:
            return name.decode()
        except UnicodeDecodeError:
            raise ArgumentError(f"{what} must be text or UTF-8, not {name!r}") from None
    raise ArgumentError(f"{what} must be str or bytes, not {type(name).__name__}")


def data(value: str | bytes, what: str = "a value") -> bytes:
    """The bytes of a value. Raises ArgumentError."""
    if isinstance(value, str):
        return _encoded(value, what)
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise ArgumentError(f"{what} must be str or bytes, not {type(value).__name__}")


def flag(name: str, value: object) -> bool:
    """True or False. Raises ArgumentError, because a text such as "false" would count as true."""
    if not isinstance(value, bool):
        raise ArgumentError(f"{name} must be True or False, not {value!r}")
    return value


def check_function(
    name: str, value: object, *, may_be_coroutine_function: bool, called_with: tuple[str, ...] | None = None
) -> None:
    """Checks a function that a recipe is to call, with arguments of these names. Raises ArgumentError."""
    if not callable(value):
        raise ArgumentError(f"{name} must be a function, not {value!r}")
    if not may_be_coroutine_function and (iscoroutinefunction(value) or iscoroutinefunction(value.__call__)):
        raise ArgumentError(f"{name} is a coroutine function, which BlockingClient cannot run: use Client, or a plain function")
    if called_with is not None:
        try:
            with suppress(ValueError):  # a built-in function without a signature
                signature(value, follow_wrapped=False).bind(*called_with)
        except TypeError as error:
            raise ArgumentError(f"{name} is called as {name}({', '.join(called_with)}): {error}") from None


def check_not_generator(name: str, work: object) -> None:
    """Checks a function that is to run during a term. Raises ArgumentError."""
    if isgeneratorfunction(work) or isasyncgenfunction(work):
        raise ArgumentError(f"{name} is a generator function, {_OUTSIDE_OF_TERM}")


def finished[Result](result: Result, leadership: object) -> Result:
    """The result of a leader's work. Raises ArgumentError if that is the work itself, as from a decorated generator function."""
    body = getattr(result, "gen", result) if type(result).__module__ == "contextlib" else result
    attribute = _FRAMES.get(type(body))
    frame = None if attribute is None else getattr(body, attribute)
    if (
        frame is not None
        and frame.f_code.co_name != "<genexpr>"
        and any(each is leadership for each in frame.f_locals.values())
    ):
        raise ArgumentError(f"the work has returned a generator or coroutine, {_OUTSIDE_OF_TERM}")
    return result


def _encoded(value: str, what: str) -> bytes:
    try:
        return value.encode()
    except UnicodeEncodeError:  # half of a surrogate pair, from a file name or invalid JSON
        raise ArgumentError(f"{what} cannot be written in UTF-8: {value!r}") from None


def _number(value: object) -> float | None:
    """An int or float, including those of numpy; None for other types."""
    if type(value) is int or type(value) is float:
        return value
    if isinstance(value, bool) or not isinstance(value, Real):
        return None
    return float(value)
