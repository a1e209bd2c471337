"""The simulated clients. Each sends requests of one kind and records the responses."""
