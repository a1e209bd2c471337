"""raftkv: a replicated coordination service for training clusters that speaks the etcd v3 API."""

import sys
from importlib.util import find_spec

__all__ = ["__version__", "build"]

__version__ = "0.10.0"


def build() -> str:
    """Returns "compiled" if this process runs the modules that hatch_build.py compiles to C, otherwise "interpreted".

    Checks one of these modules, because a build compiles all of them or none.
    """
    module = find_spec("raftkv.wire")
    return "interpreted" if module is None or str(module.origin).endswith(".py") else "compiled"


def require(module: str, feature: str) -> None:
    """Raises ModuleNotFoundError with the remedy if `module` is missing, as in an installation of raftkv-client."""
    if find_spec(module) is None:
        remedy = "raftkv-client has only the client; install the full package (`pip install .` in a clone of raftkv)"
        raise ModuleNotFoundError(f"{feature} needs the module {module}: {remedy}", name=module)


def alias_former_modules(package: str, *modules: str) -> None:
    """Pickles of the first release name classes by modules that have moved since. The package exports those classes."""
    for module in modules:
        sys.modules[f"{package}.{module}"] = sys.modules[package]


def _refuse_commands_of_another_version() -> None:
    """raftkv-client overwrites this package, and with it the server. A member would then upgrade unasked, which cannot be undone.

    The commands of releases before 0.3 do not check that themselves.
    """
    commands = sys.modules.get("raftkv_cli")
    if commands is not None and getattr(commands, "__version__", None) != __version__:
        raise SystemExit(
            f"raftkv: raftkv-client {__version__} has overwritten another version of raftkv."
            " Run `pip uninstall raftkv raftkv-client`, then install raftkv alone, which includes the client"
        )


_refuse_commands_of_another_version()
