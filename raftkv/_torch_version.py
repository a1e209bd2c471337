"""The oldest supported torch, and the lines for launches that cannot run on raftkv.

torch 2.5 has no plugins for torchrun, and would only report that the backend is not registered. The only entry points that it loads
unasked are those of the group `torch.backends`, at the end of every `import torch`. So this module imports nothing that is not loaded.
"""

import os
import sys

OLDEST = (2, 6)
ADOPT = "RAFTKV_ADOPT"
DECLINED = "RAFTKV_DECLINED"
"""Has the value of ADOPT for the workers of a launch that was not adopted."""
LAUNCHERS = frozenset({"torchrun", "torch.distributed.run", "torch.distributed.launch", "accelerate"})


def problem() -> str:
    """The line for the imported torch if it is too old, otherwise ""."""
    version = str(getattr(sys.modules.get("torch"), "__version__", ""))
    release = tuple(int(part) for part in version.split(".")[:2] if part.isdecimal())
    if len(release) < len(OLDEST) or release >= OLDEST:
        return ""
    oldest = ".".join(map(str, OLDEST))
    return f"raftkv needs torch {oldest} or later, and this is torch {version}: pip install 'torch>={oldest}'"


def refuse_old_launcher() -> None:
    """The entry point: ends a launcher that asks an old torch for this backend, and leaves all other programs alone."""
    if (line := problem()) and _is_backend_requested():
        sys.exit(line)
    if line and wants_adoption() and LAUNCHERS.intersection(map(os.path.basename, sys.orig_argv[1:4])):
        log_declined(line)


def wants_adoption() -> bool:
    """Environment files may keep the quotes of a value."""
    return os.environ.get(ADOPT, "").strip("\"' \t\r\n").lower() not in {"", "0", "false", "no", "off"}


def log_declined(reason: str) -> None:
    """Prints the line of a launch that is not adopted."""
    from raftkv.log_line import log_line  # noqa: PLC0415  # see the module's docstring

    log_line(f"declined this launch, which runs as without {ADOPT}: {reason}")


def _is_backend_requested() -> bool:
    command = " ".join(sys.orig_argv).replace("_", "-").replace("=", " ")
    return " --rdzv-backend raftkv " in f"{command} " or os.environ.get("PET_RDZV_BACKEND") == "raftkv"
