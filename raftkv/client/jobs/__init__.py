"""Training jobs: rendezvous, workers, steps and preemption (docs/training/jobs.md)."""
