"""Options of `torchrun --rdzv-conf name=value,...`. torch passes them on unchecked, as texts."""

import os
from collections.abc import Mapping
from difflib import get_close_matches
from typing import Any

from raftkv.client.jobs.options import JOB_OPTIONS, OPTIONS, Options
from raftkv.errors import ConfigError
from raftkv.log_line import log_line

KNOWN = frozenset(OPTIONS)
BY_TORCH = frozenset({"timeout", "rank"})
"""Options that torch's launcher adds for other backends."""
TORCHS_TIMEOUT = "900"
"""The `timeout` that torch adds if the user has given none."""
IGNORED_C10D_OPTIONS = frozenset(
    {
        "close_timeout",
        "heartbeat_timeout",
        "is_host",
        "keep_alive_interval",
        "keep_alive_max_attempt",
        "read_timeout",
        "store_type",
        "use_libuv",
    }
)
"""Options of c10d without an effect here, so that its commands keep working."""


def check_names(given: Mapping[str, Any]) -> None:
    """Raises ConfigError for an unknown option, and names the options and variables that have no effect."""
    for name in given:
        if name not in KNOWN | BY_TORCH | IGNORED_C10D_OPTIONS:
            near = get_close_matches(name, KNOWN, 1, 0.5)
            hint = f"write {near[0]}" if near else f"the options are {', '.join(sorted(KNOWN))}"
            raise ConfigError(f"--rdzv-conf has no option {name}: {hint}")
    ignored = IGNORED_C10D_OPTIONS - {"is_host"} if Options(given, label)["embed"] else IGNORED_C10D_OPTIONS
    if without_effect := sorted(ignored.intersection(given)):
        log_line(f"--rdzv-conf: {', '.join(without_effect)}: no effect with this backend")
    if str(given.get("timeout", TORCHS_TIMEOUT)) != TORCHS_TIMEOUT and "join_timeout" not in given:
        log_line("--rdzv-conf: timeout: no effect with this backend; write join_timeout")
    for name in (*JOB_OPTIONS, "ttl"):
        if name not in given and (value := os.environ.get(f"RAFTKV_{name.upper()}")):
            log_line(f"RAFTKV_{name.upper()}: no effect on torchrun; write {label(name)}={value}")


def label(name: str) -> str:
    """An option as errors name it."""
    return f"--rdzv-conf {name}"
