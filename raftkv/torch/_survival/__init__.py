"""Runs in workers that save or stay after another worker has failed."""
