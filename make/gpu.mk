# The tests and benchmarks of the code for CUDA and NCCL.

ON_GPUS = GRPC_ENABLE_FORK_SUPPORT=0 $(SCRATCH) $(TORCH_VENV)/bin/python -m tests.gpu.run

simulated-gpu: $(TORCH_VENV)/.frameworks  # compiles the simulation into build/, if torch is a CPU build
	$(TORCH_VENV)/bin/python -m tests.gpu.simulation.build

gpu-tests: simulated-gpu
	$(ON_GPUS) -m pytest -o faulthandler_timeout=0 $(OPTIONS) --suite gpu $(TESTS)

bench-gpu: simulated-gpu  # what a save copies from the simulated GPUs: docs/reference/gpu-rules.md
	$(ON_GPUS) -m benchmarks.gpu_saves $(BENCH)
