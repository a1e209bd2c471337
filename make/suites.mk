# The stages of the gate (.ci/run) and of `make test-all` (tests/stages.py).

types: $(VENV)/.dev
	$(BIN)/mypy

contracts: $(VENV)/.dev
	$(BIN)/lint-imports

# Tests sync thousands of times, which memory answers at once. In most containers /dev/shm is small or executes nothing: then the disk is used.
SCRATCH = $(shell awk '$$2 == "/dev/shm" && !/noexec/' /proc/mounts 2>/dev/null | grep -q . \
  && test "$$(df -m --output=avail /dev/shm | tail -1)" -ge 4096 && echo TMPDIR=/dev/shm)

# tests/suites.py explains the suites. The gate sets PYTEST_OPTIONS.
OPTIONS = --quiet $(PYTEST_OPTIONS)
PYTEST = $(SCRATCH) $(BIN)/pytest -n $(JOBS) --dist worksteal $(OPTIONS)
# $(call pytest_on,FOLDER): with the packages of a folder in place of the checkout's, also in the processes that tests start.
pytest_on = PYTHONSAFEPATH=1 PYTHONPATH="$1" $(PYTEST) -o pythonpath="'$1' ."

unit: $(VENV)/.dev
	$(PYTEST) --suite quick $(TESTS)

GRPCIO_TESTS ?= tests/client
test-grpcio: $(VENV)/.dev  # the client's tests on its other transport
	RAFTKV_TRANSPORT=grpcio $(PYTEST) $(GRPCIO_TESTS)

applications: $(VENV)/.applications  # the client inside Celery, Django, gunicorn and uvicorn, under faults for five minutes each
	RAFTKV_CAMPAIGNS=full RAFTKV_APPLICATION_SECONDS=300 $(BIN)/pytest -s -o faulthandler_timeout=0 $(OPTIONS) tests/interop/applications

# These programs listen on all interfaces, so they get a network that has only loopback.
test-software: $(VENV)/.dev $(SOFTWARE)/.done  # Dynamo's runtime and Mooncake through a kill of the leader; needs ip and user namespaces
	RAFTKV_SOFTWARE="$(abspath $(SOFTWARE))" LD_LIBRARY_PATH="$(abspath $(SOFTWARE))/debian/lib" $(SCRATCH) \
	  unshare --user --map-root-user --net sh -c 'ip link set lo up && exec "$$@"' sh $(BIN)/pytest $(OPTIONS) --suite software tests/interop/software

compilable: $(VENV)/.dev  # whether mypyc takes the hot path; `make native` compiles it
	$(BIN)/python hatch_build.py --check

TORCH_PYTEST = CUDA_VISIBLE_DEVICES= $(SCRATCH) $(TORCH_VENV)/bin/python -m pytest -n 3 --dist worksteal -o faulthandler_timeout=0 $(OPTIONS)

test-torch: $(TORCH_VENV)/.frameworks  # torch's own clients, agents and process groups
	$(TORCH_PYTEST) --suite torch $(TESTS)

# The frameworks annotate their values too loosely for these checks. `make types` makes them, on raftkv's own types.
LOOSE = arg-type assignment method-assign no-any-return no-untyped-call operator override return-value type-arg union-attr unused-ignore
types-frameworks: $(TORCH_VENV)/.frameworks  # every attribute, function and argument that the integrations use exists in the frameworks
	$(TORCH_VENV)/bin/python -m mypy --cache-dir .mypy_cache/frameworks $(addprefix --disable-error-code ,$(LOOSE)) raftkv/torch raftkv/jax

# These tests fork their workers from a process that uses grpcio, whose fork handlers may crash a child.
FRAMEWORKS_PYTEST = GRPC_ENABLE_FORK_SUPPORT=0 $(TORCH_PYTEST) --suite frameworks
test-frameworks: $(TORCH_VENV)/.frameworks $(TORCH_VENV)/.buckets  # Hugging Face's Trainer, Lightning and torch.distributed.checkpoint through a job's faults
	$(FRAMEWORKS_PYTEST) $(TESTS)

test-jax: $(TORCH_VENV)/.frameworks  # processes of JAX that find each other through the cluster
	$(TORCH_PYTEST) --suite jax $(TESTS)

test-oldest-torch: TORCH_VENV = $(OLDEST_TORCH)
test-oldest-torch: $(OLDEST_TORCH)/.buckets  # the same tests on the oldest supported torch, transformers and Lightning; needs micromamba, for conda-forge's small CPU build of torch
	$(TORCH_PYTEST) --suite torch $(TESTS)
	$(FRAMEWORKS_PYTEST) $(TESTS)

test-ui: $(VENV)/.ui $(VENV)/clients/.done $(CHROMIUM)  # the dashboard in a real Chromium; pictures of all views in .ui-pictures
	RAFTKV_BROWSER=$(CHROMIUM) $(BIN)/pytest -n 2 --dist loadfile $(OPTIONS) --suite ui $(TESTS)

# The Helm chart. With RAFTKV_CAMPAIGNS=full, also a control plane of Kubernetes that has its data in raftkv.
# KUBERNETES is a folder with their programs, which micromamba installs by default.
KUBERNETES ?= $(VENV)/kubernetes$(RAFTKV_CAMPAIGNS)/bin
test-kubernetes: $(VENV)/.dev $(KUBERNETES)/helm
	RAFTKV_KUBERNETES="$(abspath $(KUBERNETES))" $(PYTEST) $(if $(RAFTKV_CAMPAIGNS),-n 0) --suite kubernetes $(TESTS)

interop: $(VENV)/.dev  # the gRPC server with grpc-js, nghttp and h2load (needs npm and nghttp2-client)
	$(BIN)/python -m tests.server.http2.interop

test-native: native  # the tests of what is compiled, on what is compiled
	$(call pytest_on,$(CURDIR)/.native) --build compiled tests/server

PACKAGE ?= .
BUILD ?= interpreted
test-installed: $(VENV)/.dev $(VENV)/clients/.done  # installs PACKAGE outside the checkout, uses it there, and runs TESTS on it
	empty=$$(mktemp -d) && trap 'rm -rf $$empty' EXIT && $(BIN)/python -m venv --without-pip $$empty \
	  && $(call install,$$empty,$(PACKAGE)) && packages=$$(echo $$empty/lib/python*/site-packages) \
	  && RAFTKV_INSTALLED=$$empty $(call pytest_on,$$packages) --build $(BUILD) --suite installed --suite quick --suite slow tests/project/installed $(TESTS)

COMPILED_TESTS ?= tests/server
test-wheel: dist  # the compiled wheel as users get it, and the server's tests on it; equal traces of more seeds: TRACE_SEEDS=200
	$(MAKE) test-installed PACKAGE="$$(echo $(DIST)/*manylinux*.whl)" BUILD=compiled TESTS="$(COMPILED_TESTS)"

CLIENT_PACKAGE ?= git+file://$(CURDIR)\#subdirectory=raftkv-client
NEWEST_PYTHON ?= $(shell python3.15 -c '' 2>/dev/null && echo python3.15 || echo $(BIN)/python)
test-client: $(VENV)/.dev  # raftkv-client of the last commit, from its git URL, in an empty environment of Python 3.15 if there is one
	empty=$$(mktemp -d) && trap 'rm -rf $$empty' EXIT && $(NEWEST_PYTHON) -m venv --without-pip $$empty \
	  && $(call install,$$empty,"$(CLIENT_PACKAGE)") \
	  && RAFTKV_CLIENT_INSTALLED=$$empty $(BIN)/pytest $(OPTIONS) --suite client

test-client-wheel: $(VENV)/.dev  # builds the wheel of raftkv-client in dist/, and runs the same tests on it
	rm -f $(DIST)/raftkv_client-*
	$(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation --wheel-dir $(DIST) ./raftkv-client
	$(MAKE) test-client CLIENT_PACKAGE="$$(echo $(DIST)/raftkv_client-*.whl)"

LOWEST = $(shell sed -n '/^dependencies/,/^]/s/^ *"\([a-z0-9-]*\)>=\([0-9.]*\).*/\1==\2/p' pyproject.toml)
LOWEST_TESTS ?= tests/server tests/client tests/cli tests/cluster/tls tests/server/test_logs.py tests/cluster/test_config.py
test-lowest:  # the last commit from its git URL, with the lowest version of each dependency
	$(MAKE) test-installed PACKAGE="$(LOWEST) git+file://$(CURDIR)" TESTS="$(LOWEST_TESTS)"
