"""What a training needs to resume, without torch: the batches of its steps, the manifests of its checkpoints, and their choice."""
