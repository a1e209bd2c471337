# Every command sets up what it needs. PYTHON chooses the interpreter.
PYTHON ?= python$(shell cat .python-version)
VENV ?= .venv
BIN = $(VENV)/bin
JOBS ?= $(shell echo $$(( $$(nproc) + 2 )))# two more than there are cores: tests also wait for processes
# Tests start hundreds of processes: without bytecode files each of them compiles the whole source again.
unexport PYTHONDONTWRITEBYTECODE

include make/environments.mk make/suites.mk make/gpu.mk make/torchft.mk make/tools.mk
.DEFAULT_GOAL = up
.PHONY: $(shell sed -n 's/^\([a-z][a-z-]*\):.*/\1/p' $(MAKEFILE_LIST))

up: $(VENV)/.run $(if $(NATIVE),native)  ## a cluster of three members on this machine, with data in ./dev-data; NATIVE=1: with the compiled server
	$(if $(NATIVE),PYTHONPATH="$(CURDIR)/.native") $(BIN)/raftkv dev

help:
	@awk -F ':.*  ## ' '/^[a-z][a-z-]*:.*  ## / { printf "make %-16s %s\n", $$1, $$2 }' Makefile
	@echo "The files in make/ describe the other targets."

test: lint contracts  ## the linter, the types and the quick tests; needs only Python and PyPI
	@$(MAKE) --no-print-directory --jobs=2 types unit

gate:  ## what each change must pass: all suites, in their short forms (about an hour, on Debian)
	.ci/run

FAST_TESTS = tests/cluster/test_*.py tests/net/test_*.py tests/project/test_*.py tests/runtime tests/errors tests/server/encoding tests/training
check: lint contracts types  # the linter, the types and the fastest tests; with further ones: make check TESTS=tests/recipes
	$(PYTEST) $(FAST_TESTS) $(TESTS)

lint: $(VENV)/.dev
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .

fix: $(VENV)/.dev  ## formats the code, and applies the linter's fixes
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

test-slow: $(VENV)/.applications $(VENV)/clients/.done  ## faults of real processes, the simulator, the manual and the releases; some: TESTS=tests/project/docs
	$(PYTEST) --suite slow $(TESTS)

test-all: $(VENV)/.tools $(VENV)/.ui $(VENV)/.applications $(VENV)/clients/.done  ## every test, in stages that resume (hours); some: STAGES="torch slow-2"
	$(BIN)/python -m tests.stages $(STAGES)

docs: $(VENV)/.dev  ## the tables of settings and of etcd's flags, then the site, in build/site; while writing: .venv/bin/mkdocs serve
	$(BIN)/python docs/generate.py
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

proto: $(VENV)/.dev  # raftkv/pb from proto/
	$(BIN)/python proto/generate.py

test-training: test-torch types-frameworks test-frameworks test-jax test-torchft  ## torchrun, the Trainer, Lightning, JAX and torchft, under faults

test-gpu: gpu-tests  ## the code for CUDA and NCCL: on this machine's GPUs if it has two, otherwise on simulated ones (needs g++ and micromamba)

DIST ?= dist
BUILD_WHEEL = $(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-cache-dir $(DIST)/raftkv-*.tar.gz
dist: $(VENV)/.dist  ## the sdist, and from it the pure wheel and the compiled one, in dist/
	rm -rf $(DIST)/raftkv-* $(DIST)/untagged
	$(BIN)/hatchling build --target sdist --directory $(DIST)
	RAFTKV_NATIVE=0 $(BUILD_WHEEL) --no-build-isolation --wheel-dir $(DIST)
	RAFTKV_NATIVE=1 $(BUILD_WHEEL) --wheel-dir $(DIST)/untagged
	$(BIN)/auditwheel repair --patcher none --wheel-dir $(DIST) $(DIST)/untagged/*.whl
	rm -r $(DIST)/untagged
	$(BIN)/twine check --strict $(DIST)/raftkv-*

bench: native  ## both builds beside etcd and ZooKeeper on this machine; some parts: make bench BENCH="--parts python old"
	$(call install,$(VENV),kazoo)
	PYTHONPATH="$(CURDIR)/.native" $(BIN)/python -m benchmarks $(BENCH)

CHAOS_TIME ?= 3600
LIVE_ROUND = 75# a minute under faults, and what starting, healing and judging take
SIM_JOBS ?= 2
chaos: chaos-sim chaos-live  ## an hour of faults: make chaos CHAOS_TIME=600 SEED=7

clean:
	rm -rf $(VENV) .native build dist dev-data .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache
