"""Adds the simulated GPUs to torch when a process imports it. Tests then find the counters in the module `simulated_gpu`."""

import ctypes
import os
import sys
from importlib.machinery import PathFinder, SourceFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

LIBRARY = os.environ["SIMULATED_GPU_LIBRARY"]


def load(name, path):
    spec = spec_from_file_location(name, path)
    sys.modules[name] = module_from_spec(spec)
    spec.loader.exec_module(sys.modules[name])
    return sys.modules[name]


class TorchLoader(SourceFileLoader):
    def exec_module(self, module):
        libraries = Path(self.path).parent / "lib"
        ctypes.CDLL(libraries / "libtorch_global_deps.so", ctypes.RTLD_GLOBAL)
        ctypes.CDLL(libraries / "libtorch_python.so")
        ctypes.CDLL(LIBRARY)  # torch reads the hooks of CUDA only once, during its import
        super().exec_module(module)
        load("simulated_gpu", LIBRARY)
        load("simulated_cuda", Path(__file__).parents[1] / "cuda.py").install()


class TorchFinder:
    @staticmethod
    def find_spec(name, path=None, target=None):
        spec = PathFinder.find_spec(name) if name == "torch" else None
        if spec is not None:
            spec.loader = TorchLoader(name, spec.origin)
        return spec


sys.meta_path.insert(sys.meta_path.index(PathFinder), TorchFinder)  # behind the observer, which must see the import
