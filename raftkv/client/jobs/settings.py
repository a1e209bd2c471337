"""The settings of a job as options of launchers: `--rdzv-conf hang_timeout=10m`, `RAFTKV_HANG_TIMEOUT=10m`."""

import shlex
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from raftkv.errors import ConfigError, JobClosedError
from raftkv.pb.rendezvous import JobSettings, RankOrder
from raftkv.setting_text import clean_text, duration_s

LAST_CALL_MS = 30_000
_MAX_MS = 1 << 62
_TRUE, _FALSE = {"1", "true", "t", "yes", "y", "on"}, {"0", "false", "f", "no", "n", "off"}
_FIRST_OF_MORE_SETTINGS = JobSettings.STARTUP_TIMEOUT_MS_FIELD_NUMBER


def _milliseconds(text: str) -> int:
    seconds = duration_s(text, bare="s")
    if seconds is None or not 0 <= 1000 * seconds <= _MAX_MS:
        raise ValueError("seconds, such as 10, or a time with a unit, such as 5m")
    return round(1000 * seconds)


def _number(text: str, highest: int = (1 << 32) - 1) -> int:
    if not (text.isascii() and text.isdigit()) or int(text) > highest:
        raise ValueError(f"a whole number, from 0 to {highest}")
    return int(text)


def _flag(text: str) -> bool:
    if text.lower() not in _TRUE | _FALSE:
        raise ValueError("true or false")
    return text.lower() in _TRUE


def _rank_order(text: str) -> int:
    names = RankOrder.keys()
    if text.upper() not in names:
        raise ValueError(" or ".join(names).lower())
    return RankOrder.Value(text.upper())


class JobSetting(NamedTuple):
    """One option."""

    field: str
    """Of JobSettings."""
    parse: Callable[[str], int]
    """Raises ValueError with what to write instead."""


SETTINGS: Mapping[str, JobSetting] = {
    "node_multiple": JobSetting("node_multiple", _number),
    "last_call_timeout": JobSetting("last_call_ms", _milliseconds),
    "gather_timeout": JobSetting("gather_timeout_ms", _milliseconds),
    "grow_interval": JobSetting("grow_interval_ms", _milliseconds),
    "stop_timeout": JobSetting("stop_timeout_ms", _milliseconds),
    "max_restarts": JobSetting("max_restarts", _number),
    "max_rounds_without_progress": JobSetting("max_rounds_without_progress", _number),
    "max_node_failures": JobSetting("max_node_failures", _number),
    "cool_down": JobSetting("cool_down_ms", _milliseconds),
    "rank_order": JobSetting("rank_order", _rank_order),
    "keep_checkpoints": JobSetting("keep_checkpoints", _number),
    "same_program": JobSetting("same_program", _flag),
    "startup_timeout": JobSetting("startup_timeout_ms", _milliseconds),
    "restore_timeout": JobSetting("restore_timeout_ms", _milliseconds),
    "hang_timeout": JobSetting("hang_timeout_ms", _milliseconds),
    "hang_factor": JobSetting("hang_factor", _number),
    "save_timeout": JobSetting("save_timeout_ms", _milliseconds),
    "restart_hung": JobSetting("restart_hung", _flag),
}
"""All settings but the size, by the name of the option."""


def job_settings(min_nodes: int, max_nodes: int, given: Mapping[str, Any], label: Callable[[str], str] = str) -> JobSettings:
    """Parses the options in SETTINGS, and ignores others. `label`: how the user writes an option's name. Raises ConfigError."""
    settings = JobSettings(min_nodes=min_nodes, max_nodes=max_nodes, last_call_ms=LAST_CALL_MS)
    for name, setting in SETTINGS.items():
        value = _parse(name, given, setting.parse, label)
        if value is not None:
            setattr(settings, setting.field, value)
    if (multiple := settings.node_multiple) and (min_nodes % multiple or max_nodes % multiple):
        raise ConfigError(
            f"{label('node_multiple')}={multiple}: the job has {min_nodes} to {max_nodes} nodes; write multiples of {multiple} for both"
        )
    return settings


def reopens(given: Mapping[str, Any], label: Callable[[str], str] = str) -> bool:
    """The option `reopen`: whether a launcher reopens a job that has failed before its start. Raises ConfigError."""
    return bool(_parse("reopen", given, _flag, label))


def after_close(error: JobClosedError, reopen_option: str, name_option: str) -> str:
    """Returns advice for the user of a launcher whose job is closed. The options are written as that launcher takes them."""
    if error.outcome == "SUCCEEDED":
        return f"A job that has ended stays ended: use another {name_option} for another run."
    option = f", or add {reopen_option}" if error.outcome == "FAILED" else ""
    return f"To go on from its checkpoints, run `raftkv job reopen {shlex.quote(error.job)}` and start it again{option}."


def requeue_exit_code(given: Mapping[str, Any], label: Callable[[str], str] = str) -> int:
    """The exit code of a launcher after PreemptedError: the option `requeue_exit_code`, or 0. Raises ConfigError."""
    return _parse("requeue_exit_code", given, lambda text: _number(text, 255), label) or 0


def _parse(name: str, given: Mapping[str, Any], parse: Callable[[str], int], label: Callable[[str], str]) -> int | None:
    text = clean_text(str(given.get(name, "")))
    try:
        return parse(text) if text else None
    except ValueError as error:
        raise ConfigError(f"{label(name)}={text}: write {error}") from None


def split(settings: JobSettings) -> tuple[JobSettings, JobSettings | None]:
    """Returns `settings` and `more_settings` of a JoinRequest."""
    fields = settings.ListFields()
    more = {field.name: value for field, value in fields if field.number >= _FIRST_OF_MORE_SETTINGS}
    first = {field.name: value for field, value in fields if field.name not in more}
    return JobSettings(**first), JobSettings(**more) if more else None
