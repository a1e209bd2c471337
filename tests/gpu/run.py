"""`python -m tests.gpu.run ARGUMENTS` runs Python on simulated GPUs with a CPU build of torch, and otherwise on two real ones."""
# ruff: noqa: T201 (a program, and it prints)

import os
import sys

from tests.gpu.simulation import build


def has_two_gpus() -> bool:
    import torch  # noqa: PLC0415  # takes seconds, and a CPU build needs no check

    return torch.distributed.is_nccl_available() and torch.cuda.device_count() >= 2


def main() -> None:
    if build.is_possible():
        print("GPUs: SIMULATED, because this is a CPU build of torch", flush=True)
        os.environ.pop("CUDA_VISIBLE_DEVICES", None)
        os.environ.update(build.environment(), RAFTKV_TEST_GPUS="simulated")
    elif has_two_gpus():
        print("GPUs: REAL, with NCCL", flush=True)
        os.environ["RAFTKV_TEST_GPUS"] = "real"
        os.environ["PYTORCH_NVML_BASED_CUDA_CHECK"] = "1"  # otherwise an import that looks for GPUs breaks forked workers
    else:
        sys.exit("This needs two GPUs, or a CPU build of torch 2.10 for the simulation: see docs/training/gpus.md")
    os.execv(sys.executable, [sys.executable, *sys.argv[1:]])


if __name__ == "__main__":
    main()
