# The tests and benchmarks of the code for CUDA and NCCL.

# `real` if the machine has a second GPU. To override: make test-gpu GPUS=simulated
GPUS ?= $(if $(shell nvidia-smi -L 2>/dev/null | grep '^GPU 1:'),real,simulated)
CPU_TORCH ?= .venv-cpu-torch

# $(call on_gpus,ENVIRONMENT) runs Python. The build of torch in ENVIRONMENT determines the GPUs.
on_gpus = GRPC_ENABLE_FORK_SUPPORT=0 $(SCRATCH) $1/bin/python -m tests.gpu.run
GPU_PYTEST = -m pytest -o faulthandler_timeout=0 $(OPTIONS) --suite gpu $(TESTS)

# The simulation needs a CPU build of torch, and PyPI has only CUDA builds for Linux. The version is also in tests/gpu/simulation/build.py.
$(CPU_TORCH)/.done: $(VENV)/.dev
	rm -rf $(CPU_TORCH)
	$(CONDA_CREATE) "$(abspath $(CPU_TORCH))" 'pytorch=2.10.0=cpu_generic*' numpy python=$$(cat .python-version)
	$(BIN)/python tests/torch/see.py $(CPU_TORCH)
	$(CPU_TORCH)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile \
	  $(filter accelerate==% lightning==% transformers==%,$(FRAMEWORKS))
	touch $@

simulated-gpu: $(CPU_TORCH)/.done  # compiles the simulation into build/; needs g++ and micromamba
	$(CPU_TORCH)/bin/python -m tests.gpu.simulation.build

gpu-tests: gpu-tests-$(GPUS)

gpu-tests-real: $(TORCH_VENV)/.frameworks
	$(call on_gpus,$(TORCH_VENV)) $(GPU_PYTEST)

gpu-tests-simulated: simulated-gpu
	$(call on_gpus,$(CPU_TORCH)) $(GPU_PYTEST)

bench-gpu: simulated-gpu  # what a save copies from the simulated GPUs: docs/reference/gpu-rules.md
	$(call on_gpus,$(CPU_TORCH)) -m benchmarks.gpu_saves $(BENCH)
