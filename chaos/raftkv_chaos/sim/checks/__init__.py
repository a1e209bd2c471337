"""The invariants, models and checkers that judge a run."""
