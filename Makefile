# Every command sets up what it needs. PYTHON chooses the interpreter (3.11 or newer).
PYTHON ?= python3
VENV ?= .venv
BIN = $(VENV)/bin
JOBS ?= $(shell echo $$(( $$(nproc) + 2 )))# two more than there are cores: tests also wait for processes
# Tests start hundreds of processes: without bytecode files each of them compiles the whole source again.
unexport PYTHONDONTWRITEBYTECODE

# $(call install,ENVIRONMENT,PACKAGES). uv takes seconds where pip takes a minute. It does not read pip's configuration,
# so it gets pip's index, and pip takes over if it fails.
PIP_INDEX = $${PIP_INDEX_URL:-$$($(BIN)/python -m pip config get global.index-url 2>/dev/null)}
install = { UV_INDEX_URL="$(PIP_INDEX)" $(BIN)/uv pip install --quiet --python $1/bin/python $2 \
  || $(BIN)/python -m pip --python $1/bin/python install --quiet --disable-pip-version-check $2; }
APT_INSTALL = apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends
CONDA_CREATE = micromamba create --yes --quiet --channel conda-forge --prefix

.PHONY: $(shell sed -n 's/^\([a-z][a-z-]*\):.*/\1/p' Makefile)

up: $(VENV)/.run $(if $(NATIVE),native)  ## a cluster of three members on this machine, with data in ./dev-data; NATIVE=1: with the compiled server
	$(if $(NATIVE),PYTHONPATH="$(CURDIR)/.native") $(BIN)/raftkv dev

help:
	@awk -F ':.*  ## ' '/^[a-z][a-z-]*:.*  ## / { printf "make %-16s %s\n", $$1, $$2 }' Makefile
	@echo "The Makefile describes the other targets."

test: lint contracts  ## the linter, the types and the quick tests; needs only Python and PyPI
	@$(MAKE) --no-print-directory --jobs=2 types unit

gate:  ## what each change must pass: all suites, in their short forms (up to 40 minutes, on Debian)
	.ci/run

FAST_TESTS = tests/test_*.py tests/errors tests/server/encoding tests/training
check: lint contracts types  # the linter, the types and the fastest tests; with further ones: make check TESTS=tests/recipes
	$(PYTEST) $(FAST_TESTS) $(TESTS)

lint: $(VENV)/.dev
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .

fix: $(VENV)/.dev  ## what the linter can mend by itself
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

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

test-slow: $(VENV)/.applications $(VENV)/clients/.done  ## faults of real processes, the simulator, the manual and the releases; some: TESTS=tests/docs
	$(PYTEST) --suite slow $(TESTS)

GRPCIO_TESTS ?= tests/client
test-grpcio: $(VENV)/.dev  # the client's tests on its other transport
	RAFTKV_TRANSPORT=grpcio $(PYTEST) $(GRPCIO_TESTS)

COVERAGE = COVERAGE_FILE=$(CURDIR)/build/coverage/data $(BIN)/coverage
coverage: $(VENV)/.applications $(VENV)/clients/.done  # branch coverage, with pages in build/coverage/html; of some tests: TESTS=tests/client
	rm -rf build/coverage && mkdir -p build/coverage
	-$(SCRATCH) $(COVERAGE) run -m pytest -n $(JOBS) --dist worksteal --timeout=600 -o faulthandler_timeout=0 $(TESTS)
	$(COVERAGE) combine --quiet
	$(COVERAGE) html --include "$(CURDIR)/*" --quiet --directory build/coverage/html
	$(COVERAGE) report --include "$(CURDIR)/*"

$(VENV)/.applications: $(VENV)/.dev
	$(call install,$(VENV),celery django gunicorn uvicorn)
	touch $@

applications: $(VENV)/.applications  # the client inside Celery, Django, gunicorn and uvicorn, under faults for five minutes each
	RAFTKV_CAMPAIGNS=full RAFTKV_APPLICATION_SECONDS=300 $(BIN)/pytest -s -o faulthandler_timeout=0 tests/applications

# These programs listen on all interfaces, so they get a network that has only loopback.
SOFTWARE ?= $(VENV)/software
test-software: $(VENV)/.dev $(SOFTWARE)/.done  # Dynamo's runtime and Mooncake through a kill of the leader; needs ip and user namespaces
	RAFTKV_SOFTWARE="$(abspath $(SOFTWARE))" LD_LIBRARY_PATH="$(abspath $(SOFTWARE))/debian/lib" $(SCRATCH) \
	  unshare --user --map-root-user --net sh -c 'ip link set lo up && exec "$$@"' sh $(BIN)/pytest $(OPTIONS) --suite software tests/software

# Mooncake links Debian's libibverbs, also where it uses only TCP.
IBVERBS = apt-get download -qq libibverbs1 libnl-3-200 libnl-route-3-200 libnuma1
$(SOFTWARE)/.done: $(BIN)/uv tests/software/requirements.txt
	$(BIN)/python -m venv --without-pip $(SOFTWARE)
	$(call install,$(SOFTWARE),-r tests/software/requirements.txt)
	mkdir -p $(SOFTWARE)/debian/lib
	cd $(SOFTWARE)/debian && { $(IBVERBS) || { apt-get update -qq && $(IBVERBS); }; } \
	  && for package in *.deb; do dpkg -x $$package files && rm $$package || exit; done && find files -name '*.so.*' -exec cp -P {} lib ';'
	touch $@

compilable: $(VENV)/.dev  # whether mypyc takes the hot path; `make native` compiles it
	$(BIN)/python hatch_build.py --check

# For the clients in Go and C++, for Slurm, and for `interop`.
TOOLS = golang-go golang-etcd-server-dev g++ pkg-config libgrpc++-dev libprotobuf-dev protobuf-compiler-grpc \
  slurmctld slurmd slurm-client nghttp2-client $(if $(shell command -v npm),,npm)
tools:
	$(APT_INSTALL) $(TOOLS)

test-all: tools  ## the gate with every test in its full length, then the other environments and every planted bug (hours)
	RAFTKV_CAMPAIGNS=full PYTEST_TIMEOUT=1800 .ci/run
	$(MAKE) test-versions test-oldest-torch test-newest-torch interop applications test-software mutants

docs: $(VENV)/.dev  ## the tables of settings and of etcd's flags, then the site, in build/site; while writing: .venv/bin/mkdocs serve
	$(BIN)/python docs/generate.py
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

proto: $(VENV)/.dev  # raftkv/pb from proto/
	$(BIN)/python proto/generate.py

SEED ?= 0
SEEDS ?= 100000
LIVES ?= 100
fuzz: $(VENV)/.dev  # bytes and messages from seeds, at both ports and every method: make fuzz SEED=7 SEEDS=1000 LIVES=10
	$(BIN)/python -m tests.server.http2.fuzz $(SEED) $(SEEDS)
	$(BIN)/python -m tests.server.peer.fuzz $(SEED) $(SEEDS)
	$(BIN)/python -m tests.server.rpc.fuzz $(SEED) $(LIVES)

TORCH_VENV ?= .venv-torch
TORCH_VERSION ?= 2.13.0
TORCH_PYTEST = CUDA_VISIBLE_DEVICES= $(SCRATCH) $(TORCH_VENV)/bin/python -m pytest -n 3 --dist worksteal -o faulthandler_timeout=0 $(OPTIONS)
test-training: test-torch types-frameworks test-frameworks test-jax test-torchft  ## torchrun, the Trainer, Lightning, JAX and torchft, under faults

test-torch: $(TORCH_VENV)/.frameworks  # torch's own clients, agents and process groups
	$(TORCH_PYTEST) --suite torch $(TESTS)

FRAMEWORKS = accelerate==1.16.0 jax==0.10.2 jaxlib==0.10.2 lightning==2.6.6 opentelemetry-exporter-otlp-proto-http==1.45.2 peft==0.22.0 \
  submitit==1.5.4 torchdata==0.11.0 torchft==0.2.0 transformers==5.27.1 trl==1.20.0
$(TORCH_VENV)/.frameworks: $(TORCH_VENV)/.done
	$(TORCH_VENV)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile $(FRAMEWORKS)
	touch $@

# The frameworks annotate their values too loosely for these checks. `make types` makes them, on raftkv's own types.
LOOSE = arg-type assignment method-assign no-any-return no-untyped-call operator override return-value type-arg union-attr unused-ignore
types-frameworks: $(TORCH_VENV)/.frameworks  # every attribute, function and argument that the integrations use exists in the frameworks
	$(TORCH_VENV)/bin/python -m mypy --cache-dir .mypy_cache/frameworks $(addprefix --disable-error-code ,$(LOOSE)) raftkv/torch raftkv/jax

test-torchft: $(TORCH_VENV)/.frameworks  # torchft's own client and Manager
	$(TORCH_PYTEST) --suite torchft $(TESTS)

# These tests fork their workers from a process that uses grpcio, whose fork handlers may crash a child.
FRAMEWORKS_PYTEST = GRPC_ENABLE_FORK_SUPPORT=0 $(TORCH_PYTEST) --suite frameworks
test-frameworks: $(TORCH_VENV)/.frameworks  # Hugging Face's Trainer, Lightning and torch.distributed.checkpoint through a job's faults
	$(FRAMEWORKS_PYTEST) $(TESTS)

test-jax: $(TORCH_VENV)/.frameworks  # processes of JAX that find each other through the cluster
	$(TORCH_PYTEST) --suite jax $(TESTS)

ON_GPUS = GRPC_ENABLE_FORK_SUPPORT=0 $(SCRATCH) $(TORCH_VENV)/bin/python -m tests.gpu.run
test-gpu: simulated-gpu  ## the code for CUDA and NCCL: on this machine's GPUs if it has two, otherwise on simulated ones (needs g++)
	$(ON_GPUS) -m pytest -o faulthandler_timeout=0 $(OPTIONS) --suite gpu $(TESTS)

simulated-gpu: $(TORCH_VENV)/.frameworks  # compiles the simulation into build/, if torch is a CPU build
	$(TORCH_VENV)/bin/python -m tests.gpu.simulation.build

bench-gpu: simulated-gpu  # what a save copies from the simulated GPUs: docs/reference/gpu-rules.md
	$(ON_GPUS) -m benchmarks.gpu_saves $(BENCH)

test-newest-torch:  # the torch that `pip install '.[torch]'` gives; its environment has 6 GB
	$(MAKE) test-torch TORCH_VENV=.venv-newest-torch TORCH_VERSION=2.14.1

OLDEST_TORCH ?= .venv-oldest-torch
test-oldest-torch: TORCH_VENV = $(OLDEST_TORCH)
test-oldest-torch: $(OLDEST_TORCH)/.done  # the same tests on the oldest supported torch, transformers and Lightning; needs micromamba, for conda-forge's small CPU build of torch
	$(TORCH_PYTEST) --suite torch $(TESTS)
	$(FRAMEWORKS_PYTEST) $(TESTS)

$(OLDEST_TORCH)/.done: $(VENV)/.dev
	rm -rf $(OLDEST_TORCH)
	$(CONDA_CREATE) "$(abspath $(OLDEST_TORCH))" 'pytorch=2.6.0=cpu_generic*' numpy \
	  python=$$($(BIN)/python -c "import sysconfig; print(sysconfig.get_python_version())")
	$(BIN)/python tests/torch/see.py $(OLDEST_TORCH)
	$(OLDEST_TORCH)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile transformers==4.57.6 accelerate==1.16.0 lightning==2.5.0.post0 submitit==1.5.4 torchdata==0.11.0
	touch $@

# Debian's Chromium: playwright's own cannot be had everywhere.
CHROMIUM ?= $(shell command -v chromium || echo /usr/bin/chromium)
test-ui: $(VENV)/.ui $(VENV)/clients/.done $(CHROMIUM)  # the dashboard in a real Chromium; pictures of all views in .ui-pictures
	RAFTKV_BROWSER=$(CHROMIUM) $(BIN)/pytest -n 2 --dist loadfile $(OPTIONS) --suite ui $(TESTS)

$(VENV)/.ui: $(VENV)/.dev
	$(call install,$(VENV),playwright==1.65.2)
	touch $@

$(CHROMIUM):
	{ $(APT_INSTALL) chromium; } \
	  || { echo "the dashboard is tested in Chromium: install it, or say where it is: make test-ui CHROMIUM=/path"; exit 1; }

# The Helm chart. With RAFTKV_CAMPAIGNS=full, also a control plane of Kubernetes that has its data in raftkv.
# KUBERNETES is a folder with their programs, which micromamba installs by default.
KUBERNETES ?= $(VENV)/kubernetes$(RAFTKV_CAMPAIGNS)/bin
test-kubernetes: $(VENV)/.dev $(KUBERNETES)/helm
	RAFTKV_KUBERNETES="$(abspath $(KUBERNETES))" $(PYTEST) $(if $(RAFTKV_CAMPAIGNS),-n 0) --suite kubernetes $(TESTS)

$(VENV)/%/bin/helm:
	$(CONDA_CREATE) "$(abspath $(VENV))/$*" kubernetes-helm $(if $(RAFTKV_CAMPAIGNS),kubernetes-server=1.34 kubernetes-client=1.34)

manifests:  # deploy/kubernetes from the Helm chart; needs helm
	deploy/helm/render deploy/kubernetes

# torch looks up the name of each address that it connects to, so a slow name server would decide the figures.
bench-torch: TORCH_BENCH = RES_OPTIONS=attempts:0 PYTHONPATH="$(CURDIR)/.native" $(TORCH_VENV)/bin/python -m
bench-torch: native $(TORCH_VENV)/.done  # kills and rendezvous beside c10d and etcd, TCPStore beside torch's own server: docs/reference/training-benchmarks.md
	$(TORCH_BENCH) benchmarks.kills
	$(TORCH_BENCH) benchmarks.stores
	$(TORCH_BENCH) benchmarks.rendezvous
	$(TORCH_BENCH) benchmarks.launches
	$(TORCH_BENCH) benchmarks.goodput --faults 3 --times 3

# It sees what is in $(VENV). Of torch's thousands of modules only those that are used are compiled, once, whatever the environment says.
$(TORCH_VENV)/.done: $(VENV)/.dev
	$(BIN)/python -m venv --without-pip $(TORCH_VENV)
	$(BIN)/python tests/torch/see.py $(TORCH_VENV)
	$(TORCH_VENV)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile torch==$(TORCH_VERSION) numpy
	$(TORCH_VENV)/bin/python -c "import torch.distributed.run, torch._dynamo"
	touch $@

interop: $(VENV)/.dev  # the gRPC server with grpc-js, nghttp and h2load (needs npm and nghttp2-client)
	$(BIN)/python -m tests.server.http2.interop

native: .native/.done  # the hot path compiled by mypyc, in .native (needs a C compiler and some minutes)

.native/.done: $(VENV)/.dev hatch_build.py $(shell find raftkv -name '*.py')
	$(BIN)/python hatch_build.py .native
	touch $@

test-native: native  # the tests of what is compiled, on what is compiled
	$(call pytest_on,$(CURDIR)/.native) --build compiled tests/server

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

$(VENV)/.dist: $(VENV)/.dev
	$(call install,$(VENV),auditwheel==6.8.2 twine==7.0.0)
	touch $@

PACKAGE ?= .
BUILD ?= interpreted
test-installed: $(VENV)/.dev $(VENV)/clients/.done  # installs PACKAGE outside the checkout, uses it there, and runs TESTS on it
	empty=$$(mktemp -d) && trap 'rm -rf $$empty' EXIT && $(BIN)/python -m venv --without-pip $$empty \
	  && $(call install,$$empty,$(PACKAGE)) && packages=$$(echo $$empty/lib/python*/site-packages) \
	  && RAFTKV_INSTALLED=$$empty $(call pytest_on,$$packages) --build $(BUILD) --suite installed --suite quick --suite slow tests/installed $(TESTS)

COMPILED_TESTS ?= tests/server
test-wheel: dist  # the compiled wheel as users get it, and the server's tests on it; equal traces of more seeds: TRACE_SEEDS=200
	$(MAKE) test-installed PACKAGE="$$(echo $(DIST)/*manylinux*.whl)" BUILD=compiled TESTS="$(COMPILED_TESTS)"

CLIENT_PACKAGE ?= git+file://$(CURDIR)\#subdirectory=raftkv-client
test-client: $(VENV)/.dev  # raftkv-client of the last commit, from its git URL, in an empty environment
	empty=$$(mktemp -d) && trap 'rm -rf $$empty' EXIT && $(BIN)/python -m venv --without-pip $$empty \
	  && $(call install,$$empty,"$(CLIENT_PACKAGE)") \
	  && RAFTKV_CLIENT_INSTALLED=$$empty $(BIN)/pytest $(OPTIONS) --suite client

test-client-wheel: $(VENV)/.dev  # builds the wheel of raftkv-client in dist/, and runs the same tests on it
	rm -f $(DIST)/raftkv_client-*
	$(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation --wheel-dir $(DIST) ./raftkv-client
	$(MAKE) test-client CLIENT_PACKAGE="$$(echo $(DIST)/raftkv_client-*.whl)"

test-versions: test-lowest test-newest  # both ends of the version ranges: make test-versions NEWEST_PYTHON=/path/to/python3.14

LOWEST = $(shell sed -n '/^dependencies/,/^]/s/^ *"\([a-z0-9-]*\)>=\([0-9.]*\).*/\1==\2/p' pyproject.toml)
LOWEST_TESTS ?= tests/server tests/client tests/cli tests/tls tests/test_telemetry.py tests/test_config.py
test-lowest:  # the last commit from its git URL, with the lowest version of each dependency
	$(MAKE) test-installed PACKAGE="$(LOWEST) git+file://$(CURDIR)" TESTS="$(LOWEST_TESTS)"

# rocksdict has wheels up to Python 3.14. Without that, micromamba installs it; without micromamba, the machine's newest must do.
working = $(shell $1 -c '' 2>/dev/null && echo $1)
CONDA_PYTHON = $(if $(shell command -v micromamba),build/python/bin/python)
NEWEST_PYTHON ?= $(or $(call working,python3.14),$(CONDA_PYTHON),$(call working,python3.13),$(call working,python3.12),$(PYTHON))
ON_NEWEST = $(MAKE) PYTHON=$(NEWEST_PYTHON) CLIENTS_PYTHON=$(PYTHON) VENV=build/newest/venv DIST=build/newest/dist
newest-python:
	$(NEWEST_PYTHON) --version 2>/dev/null || $(CONDA_CREATE) "$(CURDIR)/build/python" python=3.14

test-newest: newest-python  # both builds on the newest Python, with the newest version of each dependency
	$(ON_NEWEST) unit test-slow test-installed test-wheel

NEWEST_TESTS ?= tests/client tests/recipes
test-newest-client: newest-python $(VENV)/.dev  # the client and the recipes, which depend most on the version of asyncio
	RAFTKV_OTHER_PYTHON="$(abspath $(BIN))/python" $(ON_NEWEST) unit TESTS="--suite slow tests/surface/test_interpreters.py $(NEWEST_TESTS)"

MUTANT_JOBS ?= 4
mutants: $(VENV)/.dev  # every planted bug of the catalogue, and what found it (an hour on 4 cores): build/mutants.md
	RAFTKV_CAMPAIGNS=full $(BIN)/raftkv-chaos mutants --budget 5000 --seconds 85 --jobs $(MUTANT_JOBS) --write docs/internals/mutants.md

bench: native  ## both builds beside etcd and ZooKeeper on this machine; some parts: make bench BENCH="--parts python old"
	$(call install,$(VENV),kazoo)
	PYTHONPATH="$(CURDIR)/.native" $(BIN)/python -m benchmarks $(BENCH)

CHAOS_TIME ?= 3600
LIVE_ROUND = 75# a minute under faults, and what starting, healing and judging take
SIM_JOBS ?= 2
chaos: chaos-sim chaos-live  ## an hour of faults: make chaos CHAOS_TIME=600 SEED=7

chaos-sim: $(VENV)/.dev  # the other half in virtual time: a seed takes a core about two seconds
	$(BIN)/raftkv-chaos sim --workload all --seeds $(SEED)..$$(( $(SEED) + $(CHAOS_TIME) / 4 * $(SIM_JOBS) )) --jobs $(SIM_JOBS)

chaos-live: $(VENV)/.dev  # half of that time on real processes, with reports in chaos-*/
	$(BIN)/raftkv-chaos run --time 60 --seed $(SEED) --rounds $$(( $(CHAOS_TIME) / 2 / $(LIVE_ROUND) + 1 ))

clean:
	rm -rf $(VENV) .native build dist dev-data .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache

$(BIN)/uv:
	$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "raftkv needs Python 3.11 or newer: make PYTHON=python3.x"; exit 1; }
	$(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check "pip>=23.2" uv==0.13.15

$(VENV)/.run: $(BIN)/uv pyproject.toml
	@$(call install,$(VENV),-e .)
	@touch $@

# Clients of etcd that tests run unchanged and whose dependencies go with nothing else, and Debian's etcdctl, etcd, promtool and nginx.
CLIENTS_PYTHON ?= $(BIN)/python# their grpcio has wheels up to Python 3.12
DOWNLOAD = apt-get download -qq etcd-client etcd-server nginx && { apt-get download -qq promtool 2>/dev/null || apt-get download -qq prometheus; }
$(VENV)/clients/.done: $(BIN)/uv tests/etcd_clients/requirements.txt Makefile
	$(CLIENTS_PYTHON) -m venv --without-pip $(VENV)/clients
	$(call install,$(VENV)/clients,-r tests/etcd_clients/requirements.txt)
	mkdir -p $(VENV)/clients/debian
	cd $(VENV)/clients/debian && { { $(DOWNLOAD); } || { apt-get update -qq && $(DOWNLOAD); }; } \
	  && for package in *.deb; do dpkg -x $$package . && rm $$package || exit; done
	touch $@

$(VENV)/.dev: $(BIN)/uv pyproject.toml
	$(call install,$(VENV),-e ".[dev]")
	touch $@ $(VENV)/.run
