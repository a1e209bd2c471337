# The tests with torchft. Its wheels end at Python 3.13, so it has an environment of its own, without raftkv.

TORCHFT_VENV ?= .venv-torchft

# torchft imports LoggingHandler, which OpenTelemetry 1.46 does not have.
$(TORCHFT_VENV)/.done: make/torchft.mk | $(BIN)/uv
	rm -rf $(TORCHFT_VENV)
	$(CONDA_CREATE) "$(abspath $(TORCHFT_VENV))" 'pytorch=2.14.1=cpu_mkl*' numpy python=3.13
	$(call install,$(TORCHFT_VENV),torchft==0.2.0 opentelemetry-exporter-otlp-proto-http==1.45.2)
	$(TORCHFT_VENV)/bin/python -c "import torchft"
	touch $@

test-torchft: $(VENV)/.dev $(TORCHFT_VENV)/.done  # torchft's own client and Manager; needs micromamba
	RAFTKV_TORCHFT_PYTHON="$(abspath $(TORCHFT_VENV))/bin/python" $(PYTEST) -n 3 -o faulthandler_timeout=0 --suite torchft $(TESTS)
