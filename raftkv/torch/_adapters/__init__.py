"""Runs in workers: the parts of `raftkv.torch.lightning` and `raftkv.torch.transformers`."""
