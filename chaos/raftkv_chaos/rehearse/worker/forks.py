"""The server of raftkv.preloaded, for all agents and workers of a testbed. Its arguments are a socket and what to import."""

import gc
import os
import pkgutil
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from raftkv.preloaded.imports import Imports
from raftkv.preloaded.server import Server
from raftkv_chaos.rehearse.testbed import FOLDER, clean_up

ALWAYS = (
    "torch._dynamo",  # each optimizer imports it
    "torch.distributed.launcher",
    "raftkv.torch._launch.handler",
    "raftkv.torch.checkpoint",
    "raftkv_chaos.rehearse.worker.recorder",
)
RANK_ZERO_ONLY = {"lightning.fabric.utilities.rank_zero": "RANK", "torchmetrics.utilities.prints": "LOCAL_RANK"}
"""Modules that copy a variable to `rank_zero_only.rank` when they are imported."""


class FrameworkImports(Imports):
    """Also imports lazy names, and lets workers of any rank share Lightning."""

    def load(self, modules: Sequence[str]) -> None:
        for name in modules:
            with suppress(Exception):  # the program's own import reports it
                pkgutil.resolve_name(name)

    def obstacle(self, environment: Mapping[str, str]) -> str:
        """A worker inherits from its agent the variables that these same imports have set."""
        ignored = {name for name in {*self._before, *self._after} if environment.get(name) == self._after.get(name)}
        if RANK_ZERO_ONLY.keys() & sys.modules.keys():
            ignored.update(RANK_ZERO_ONLY.values())
        kept = {name: value for name, value in environment.items() if name not in ignored}
        return super().obstacle(kept | {name: self._before[name] for name in ignored & self._before.keys()})

    def renew(self, environment: Mapping[str, str]) -> None:
        super().renew(environment)
        for module in RANK_ZERO_ONLY.keys() & sys.modules.keys():
            sys.modules[module].rank_zero_only.rank = int(environment.get(RANK_ZERO_ONLY[module], 0))


def main() -> None:
    """Serves until its standard input ends, which means that the command was killed."""
    descriptor, *modules = sys.argv[1:]
    listener = socket.socket(fileno=int(descriptor))
    imports = FrameworkImports([*ALWAYS, *modules])
    gc.freeze()
    if (program := Server(listener).serve()) is None:
        clean_up(Path(os.environ[FOLDER]))
    else:
        program.run(imports, "")


if __name__ == "__main__":
    main()
