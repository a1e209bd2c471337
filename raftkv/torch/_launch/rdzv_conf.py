"""Options of `torchrun --rdzv-conf name=value,...`. torch passes them on unchecked, as texts."""

import sys
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from typing import Any

from raftkv.client.jobs.settings import SETTINGS
from raftkv.embed.settings import OPTIONS as EMBED_OPTIONS
from raftkv.errors import ConfigError
from raftkv.setting_text import duration_s

KNOWN = frozenset(
    {
        *SETTINGS,
        *EMBED_OPTIONS,
        "ca_file",
        "cert_file",
        "disconnect_grace",
        "health_check",
        "health_check_cool_down",
        "join_timeout",
        "key_file",
        "machine",
        "master_addr",
        "node",
        "notice_signals",
        "outage_timeout",
        "password",
        "preload",
        "reopen",
        "requeue_exit_code",
        "segments",
        "shutdown_timeout",
        "slot",
        "stay_timeout",
        "store_ttl",
        "ttl",
        "user",
    }
)
BY_TORCH = frozenset({"timeout", "rank"})
"""Options that torch's launcher adds for other backends."""
OF_OTHERS = frozenset(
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
        if name not in KNOWN | BY_TORCH | OF_OTHERS:
            near = get_close_matches(name, KNOWN, 1, 0.5)
            hint = f"write {near[0]}" if near else f"the options are {', '.join(sorted(KNOWN))}"
            raise ConfigError(f"--rdzv-conf has no option {name}: {hint}")
    if without_effect := sorted(OF_OTHERS.intersection(given)):
        sys.stderr.write(f"raftkv: --rdzv-conf: {', '.join(without_effect)}: no effect with this backend\n")


def label(name: str) -> str:
    """An option as errors name it."""
    return f"--rdzv-conf {name}"


class RdzvConf:
    """Parses the options by type. Each error names the option."""

    def __init__(self, given: Mapping[str, Any]) -> None:
        self._given = given

    def text(self, name: str, default: str = "") -> str:
        """A text, without surrounding spaces."""
        return str(self._given.get(name, default)).strip()

    def seconds(self, name: str, default: float) -> float:
        """A duration: `10`, `2.5`, or with a unit, `500ms`."""
        text = self.text(name, f"{default:g}")
        try:
            seconds: float | None = float(text)
        except ValueError:
            seconds = duration_s(text)
        if seconds is None or not seconds >= 0:
            raise ConfigError(f"--rdzv-conf {name}={text}: write seconds, from 0 on")
        return seconds

    def optional_seconds(self, name: str) -> float | None:
        """A duration, or None if the option is not given."""
        return self.seconds(name, 0) if self.text(name) else None

    def number(self, name: str, default: int) -> int:
        """A whole number."""
        text = self.text(name, str(default))
        if not (text.isascii() and text.isdigit()):
            raise ConfigError(f"--rdzv-conf {name}={text}: write a whole number, from 0 on")
        return int(text)

    def modules(self, name: str) -> list[str]:
        """Names of Python modules, separated by semicolons."""
        text = self.text(name)
        names = [each.strip() for each in text.split(";") if each.strip()]
        if not all(part.isidentifier() for each in names for part in each.split(".")):
            raise ConfigError(f"--rdzv-conf {name}={text}: write names of modules, such as torch;torch._dynamo")
        return names

    def choice(self, name: str, choices: Collection[str], default: str) -> str:
        """One of several names in capitals; the case does not matter."""
        text = self.text(name, default)
        if text.upper() not in choices:
            raise ConfigError(f"--rdzv-conf {name}={text}: write {' or '.join(choice.lower() for choice in choices)}")
        return text.upper()
