"""Options of `torchrun --rdzv-conf name=value,...`. torch passes them on unchecked, as texts."""

import sys
from collections.abc import Mapping
from difflib import get_close_matches
from typing import Any

from raftkv.client.jobs.options import OPTIONS
from raftkv.errors import ConfigError

KNOWN = frozenset(OPTIONS)
BY_TORCH = frozenset({"timeout", "rank"})
"""Options that torch's launcher adds for other backends."""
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
    """Raises ConfigError for an unknown option."""
    for name in given:
        if name not in KNOWN | BY_TORCH | IGNORED_C10D_OPTIONS:
            near = get_close_matches(name, KNOWN, 1, 0.5)
            hint = f"write {near[0]}" if near else f"the options are {', '.join(sorted(KNOWN))}"
            raise ConfigError(f"--rdzv-conf has no option {name}: {hint}")
    if without_effect := sorted(IGNORED_C10D_OPTIONS.intersection(given)):
        sys.stderr.write(f"raftkv: --rdzv-conf: {', '.join(without_effect)}: no effect with this backend\n")


def label(name: str) -> str:
    """An option as errors name it."""
    return f"--rdzv-conf {name}"
