# Installs the environments and builds that the other targets need.

# $(call install,ENVIRONMENT,PACKAGES). uv takes seconds where pip takes a minute. It does not read pip's configuration,
# so it gets pip's index, and pip takes over if it fails.
PIP_INDEX = $${PIP_INDEX_URL:-$$($(BIN)/python -m pip config get global.index-url 2>/dev/null)}
install = { UV_INDEX_URL="$(PIP_INDEX)" $(BIN)/uv pip install --quiet --python $1/bin/python $2 \
  || $(BIN)/python -m pip --python $1/bin/python install --quiet --disable-pip-version-check $2; }
APT_INSTALL = apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends
CONDA_CREATE = micromamba create --yes --quiet --channel conda-forge --prefix

# Debian's Chromium: playwright's own cannot be had everywhere.
CHROMIUM ?= $(shell command -v chromium || echo /usr/bin/chromium)

OLDEST_TORCH ?= .venv-oldest-torch

TORCH_VENV ?= .venv-torch
TORCH_VERSION ?= 2.16.0

SOFTWARE ?= $(VENV)/software

$(VENV)/.applications: $(VENV)/.dev
	$(call install,$(VENV),celery django gunicorn uvicorn)
	touch $@

# Mooncake links Debian's libibverbs, also where it uses only TCP.
IBVERBS = apt-get download -qq libibverbs1 ibverbs-providers libnl-3-200 libnl-route-3-200 libnuma1
$(SOFTWARE)/.done: $(BIN)/uv tests/interop/software/requirements.txt
	$(BIN)/python -m venv --without-pip $(SOFTWARE)
	$(call install,$(SOFTWARE),-r tests/interop/software/requirements.txt)
	mkdir -p $(SOFTWARE)/debian/lib
	cd $(SOFTWARE)/debian && { $(IBVERBS) || { apt-get update -qq && $(IBVERBS); }; } \
	  && for package in *.deb; do dpkg -x $$package files && rm $$package || exit; done && find files -name '*.so.*' -exec cp -P {} lib ';'
	touch $@

# For the clients in Go and C++, for Slurm, for the benchmark of slow disks, and for `interop`.
TOOLS = golang-go golang-etcd-server-dev g++ pkg-config libgrpc++-dev libprotobuf-dev protobuf-compiler-grpc \
  slurmctld slurmd slurm-client curl iproute2 openssl strace nghttp2-client $(if $(shell command -v npm),,npm)
tools:
	$(APT_INSTALL) $(TOOLS)

$(VENV)/.tools: $(BIN)/uv
	$(MAKE) tools
	touch $@

FRAMEWORKS = accelerate==1.16.0 jax==0.12.2 jaxlib==0.12.2 lightning==2.6.6 optuna==5.1.0 peft==0.22.0 \
  submitit==1.5.4 torchdata==0.11.0 transformers==5.27.1 trl==1.21.1
$(TORCH_VENV)/.frameworks: $(TORCH_VENV)/.done
	$(TORCH_VENV)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile $(FRAMEWORKS)
	touch $@

# For checkpoints in buckets. s3fs has the version of fsspec in pyproject.toml.
BUCKETS = aiobotocore==3.11.0 boto3==1.44.23 botocore==1.44.23 flask==3.1.3 flask-cors==6.1.0 mfusepy==3.3.0 'moto[s3]==5.2.7' s3fs==2026.9.0
DOWNLOAD_RCLONE = apt-get download -qq rclone
%/.buckets: %/.done
	command -v fusermount3 >/dev/null || { $(APT_INSTALL) fuse3; }
	$*/bin/python -m pip install --quiet --disable-pip-version-check --no-compile $(BUCKETS)
	rm -rf $*/rclone
ifneq ($(shell command -v micromamba),)
	$(CONDA_CREATE) "$(abspath $*)/rclone" rclone
else
	mkdir $*/rclone
	cd $*/rclone && { $(DOWNLOAD_RCLONE) || { apt-get update -qq && $(DOWNLOAD_RCLONE); }; } && dpkg -x *.deb . && rm *.deb && ln -s usr/bin bin
endif
	touch $@

# see.py comes last: outside a virtual environment, pip would uninstall other versions from $(VENV) too.
$(OLDEST_TORCH)/.done: $(VENV)/.dev
	rm -rf $(OLDEST_TORCH)
	$(CONDA_CREATE) "$(abspath $(OLDEST_TORCH))" 'pytorch=2.10.0=cpu_generic*' numpy python=$$(cat .python-version)
	$(OLDEST_TORCH)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile transformers==4.57.6 accelerate==1.16.0 lightning==2.5.0.post0 submitit==1.5.4 torchdata==0.11.0
	$(BIN)/python tests/torch/see.py $(OLDEST_TORCH)
	touch $@

$(VENV)/.ui: $(VENV)/.dev
	$(call install,$(VENV),playwright==1.66.1)
	touch $@

$(CHROMIUM):
	{ $(APT_INSTALL) chromium; } \
	  || { echo "the dashboard is tested in Chromium: install it, or say where it is: make test-ui CHROMIUM=/path"; exit 1; }

$(VENV)/%/bin/helm:
	$(CONDA_CREATE) "$(abspath $(VENV))/$*" kubernetes-helm $(if $(RAFTKV_CAMPAIGNS),kubernetes-server=1.34 kubernetes-client=1.34)

# It sees what is in $(VENV). Of torch's thousands of modules only those that are used are compiled, once, whatever the environment says.
$(TORCH_VENV)/.done: $(VENV)/.dev
	$(BIN)/python -m venv --without-pip $(TORCH_VENV)
	$(BIN)/python tests/torch/see.py $(TORCH_VENV)
	$(call install,$(TORCH_VENV),torch==$(TORCH_VERSION) numpy)
	$(TORCH_VENV)/bin/python -c "import torch.distributed.run, torch._dynamo"
	touch $@

native: .native/.done  # the hot path compiled by mypyc, in .native (needs a C compiler and some minutes)

.native/.done: $(VENV)/.dev hatch_build.py $(shell find raftkv -name '*.py')
	$(BIN)/python hatch_build.py .native
	touch $@

$(VENV)/.dist: $(VENV)/.dev
	$(call install,$(VENV),auditwheel==6.8.2 twine==7.0.0)
	touch $@

$(BIN)/uv:
	$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' || { echo "raftkv needs Python 3.14: make PYTHON=/path/to/python3.14"; exit 1; }
	$(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check uv==0.14.1

$(VENV)/.run: $(BIN)/uv pyproject.toml
	@$(call install,$(VENV),-e .)
	@touch $@

# Clients of etcd that tests run unchanged and whose dependencies go with nothing else, and Debian's etcdctl, etcd, promtool, nginx and Redis.
CLIENTS_PYTHON ?= /usr/bin/python3# Debian's, because their grpcio has wheels up to Python 3.12
DOWNLOAD = apt-get download -qq etcd-client etcd-server nginx redis-server redis-tools libatomic1 libjemalloc2 liblzf1 \
  && { apt-get download -qq promtool 2>/dev/null || apt-get download -qq prometheus; }
$(VENV)/clients/.done: $(BIN)/uv tests/interop/etcd_clients/requirements.txt make/environments.mk
	$(CLIENTS_PYTHON) -m venv --without-pip $(VENV)/clients
	$(call install,$(VENV)/clients,-r tests/interop/etcd_clients/requirements.txt)
	mkdir -p $(VENV)/clients/debian
	cd $(VENV)/clients/debian && { { $(DOWNLOAD); } || { apt-get update -qq && $(DOWNLOAD); }; } \
	  && for package in *.deb; do dpkg -x $$package . && rm $$package || exit; done
	touch $@

$(VENV)/.dev: $(BIN)/uv pyproject.toml
	$(call install,$(VENV),-e ".[dev]")
	touch $@ $(VENV)/.run
