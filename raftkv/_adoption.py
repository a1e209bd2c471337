"""The variables that ask for the adoption of a launch. Every torchrun loads this module, so it imports nothing that is not loaded."""

import os

ADOPT = "RAFTKV_ADOPT"
DECLINED = "RAFTKV_DECLINED"
"""Has the value of ADOPT for the workers of a launch that was not adopted."""


def wants_adoption() -> bool:
    """Environment files may keep the quotes of a value."""
    return os.environ.get(ADOPT, "").strip("\"' \t\r\n").lower() not in {"", "0", "false", "no", "off"}


def log_declined(reason: str) -> None:
    """Prints the line of a launch that is not adopted."""
    from raftkv._runtime.log_line import log_line  # noqa: PLC0415  # see the module's docstring

    log_line(f"declined this launch, which runs as without {ADOPT}: {reason}")
