"""The oldest supported torch, and the line that older ones get.

torch 2.5 has no plugins for torchrun, and would only report that the backend is not registered. The only entry points that it loads
unasked are those of the group `torch.backends`, at the end of every `import torch`. So this module imports nothing that is not loaded.
"""

import os
import sys

OLDEST = (2, 6)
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
    if line and "RAFTKV_ADOPT" in os.environ and LAUNCHERS.intersection(map(os.path.basename, sys.orig_argv[1:4])):
        from raftkv import _torchrun  # noqa: PLC0415  # see the module's docstring

        if _torchrun.wants_adoption():
            _torchrun.log_declined(line)


def _is_backend_requested() -> bool:
    command = " ".join(sys.orig_argv).replace("_", "-").replace("=", " ")
    return " --rdzv-backend raftkv " in f"{command} " or os.environ.get("PET_RDZV_BACKEND") == "raftkv"
