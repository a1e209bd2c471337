"""Signals, and the programs that commands run."""
