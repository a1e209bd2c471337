"""Resumes a training, without torch: the batches of its steps, the manifests of its checkpoints, and their choice."""
