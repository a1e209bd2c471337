"""Turns the options of launchers (options.py) into the settings of a job."""

import math
import shlex
from collections.abc import Callable, Mapping
from typing import Any

from raftkv.client.jobs.options import JOB_OPTIONS, MILLISECONDS, Options
from raftkv.errors import ConfigError, JobClosedError
from raftkv.pb.rendezvous import JobSettings

SETTINGS = JOB_OPTIONS
"""All settings but the size, by the name of the option."""
_FIRST_OF_MORE_SETTINGS = JobSettings.STARTUP_TIMEOUT_MS_FIELD_NUMBER
_MAX_FRACTIONAL_FACTOR = 1_000_000


def job_settings(min_nodes: int, max_nodes: int, given: Mapping[str, Any], label: Callable[[str], str] = str) -> JobSettings:
    """Parses the options in SETTINGS, and ignores others. `label`: how the user writes an option's name. Raises ConfigError."""
    options = Options(given, label)
    fields = {f"{name}_ms" if option.type is MILLISECONDS else name: options[name] for name, option in SETTINGS.items()}
    fields["last_call_ms"] = fields.pop("last_call_timeout_ms")
    fields["rank_order"] = fields["rank_order"].upper()
    factor = fields.pop("hang_factor") or 0
    settings = JobSettings(min_nodes=min_nodes, max_nodes=max_nodes, hang_factor=math.ceil(factor), **fields)
    if factor < settings.hang_factor <= _MAX_FRACTIONAL_FACTOR:
        settings.hang_factor_thousandths = round(1000 * factor)
    if (multiple := settings.node_multiple) and (min_nodes % multiple or max_nodes % multiple):
        raise ConfigError(
            f"{label('node_multiple')}={multiple}: the job has {min_nodes} to {max_nodes} nodes; write multiples of {multiple} for both"
        )
    return settings


def after_close(error: JobClosedError, reopen_option: str, name_option: str) -> str:
    """Returns advice for the user of a launcher whose job is closed. The options are written as that launcher takes them."""
    job = shlex.quote(error.job)
    if error.outcome == "SUCCEEDED":
        return (
            f"A job that has ended stays ended: to train again, use another {name_option}, or run `raftkv job remove {job}`. "
            f"If its workers have exited with 0 before the end of the training, run `raftkv job reopen --succeeded {job}`."
        )
    option = f", or add {reopen_option}" if error.outcome == "FAILED" else ""
    return (
        f"To go on from its checkpoints, run `raftkv job reopen {job}` and start it again{option}. "
        f"To train from the start, use another {name_option}."
    )


def requeue_exit_code(given: Mapping[str, Any], label: Callable[[str], str] = str) -> int:
    """The exit code of a launcher after PreemptedError: the option `requeue_exit_code`. Raises ConfigError."""
    return int(Options(given, label)["requeue_exit_code"])


def split(settings: JobSettings) -> tuple[JobSettings, JobSettings | None]:
    """Returns `settings` and `more_settings` of a JoinRequest."""
    fields = settings.ListFields()
    more = {field.name: value for field, value in fields if field.number >= _FIRST_OF_MORE_SETTINGS}
    first = {field.name: value for field, value in fields if field.name not in more}
    return JobSettings(**first), JobSettings(**more) if more else None
