"""Runs in workers: the parts of `raftkv.torch.checkpoint`, `raftkv.torch.lightning` and `raftkv.torch.transformers`."""
