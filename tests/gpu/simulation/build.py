"""Compiles the simulation, once for each version of its sources, torch and Python."""

import hashlib
import os
import runpy
import subprocess
import sys
import sysconfig
from importlib.util import find_spec
from pathlib import Path

FOLDER = Path(__file__).parent
ROOT = FOLDER.parents[2]
TORCH = Path(find_spec("torch").origin).parent


def is_possible() -> bool:
    """A CUDA build has registered the device itself, and the interfaces of torch's C++ change with each release."""
    version = runpy.run_path(str(TORCH / "version.py"))
    return version["__version__"].startswith("2.10.") and not version["cuda"] and not version["hip"]


def built_library() -> Path:
    sources = [FOLDER / "module.cpp", *sorted(FOLDER.glob("*.h")), TORCH / "version.py"]
    digest = hashlib.sha256(b"".join(map(Path.read_bytes, sources)) + sys.version.encode()).hexdigest()
    library = ROOT / "build" / f"simulated-gpu-{digest[:12]}.so"
    if library.exists():
        return library
    library.parent.mkdir(exist_ok=True)
    temporary = library.with_suffix(f".{os.getpid()}.tmp")
    headers = [Path(sys.prefix, "include"), sysconfig.get_path("include")]  # torch's and pybind11's, and Python's
    command = ["g++", "-std=c++20", "-shared", "-fPIC", "-s", sources[0], "-o", temporary]
    command += [f"-isystem{each}" for each in headers]
    command += [f"-L{TORCH}/lib", "-lc10", "-ltorch_cpu", "-ltorch_python"]
    subprocess.run(command, check=True)
    return temporary.replace(library)


def environment() -> dict[str, str]:
    """With these variables, Python and its children get the simulation when they import torch."""
    paths = [str(FOLDER / "site"), os.environ.get("PYTHONPATH")]
    return {"SIMULATED_GPU_LIBRARY": str(built_library()), "PYTHONPATH": os.pathsep.join(filter(None, paths))}


if __name__ == "__main__":
    built_library()
