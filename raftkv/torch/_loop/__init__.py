"""Runs in each worker: checkpoints, samples and planned stops of a training, for any framework."""
