"""raftkv: a replicated coordination service for training clusters that speaks the etcd v3 API."""

from importlib.util import find_spec

__all__ = ["__version__", "build"]

__version__ = "0.10.0"


def build() -> str:
    """Returns "compiled" if this process runs the modules that hatch_build.py compiles to C, otherwise "interpreted".

    Checks one of these modules, because a build compiles all of them or none.
    """
    module = find_spec("raftkv._net.wire")
    return "interpreted" if module is None or str(module.origin).endswith(".py") else "compiled"


def require(module: str, feature: str) -> None:
    """Raises ModuleNotFoundError with the remedy if `module` is missing, as in an installation of raftkv-client."""
    if find_spec(module) is None:
        remedy = "raftkv-client has only the client; install the full package (`pip install .` in a clone of raftkv)"
        raise ModuleNotFoundError(f"{feature} needs the module {module}: {remedy}", name=module)
