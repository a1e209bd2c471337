"""Runs in torchrun's agent: the rendezvous handler, and the hooks that start, keep and end workers."""
