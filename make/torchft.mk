# The tests with torchft.

test-torchft: $(TORCH_VENV)/.frameworks  # torchft's own client and Manager
	$(TORCH_PYTEST) --suite torchft $(TESTS)
