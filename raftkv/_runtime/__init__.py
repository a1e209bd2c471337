"""Clocks, available memory, atomic files, log lines, and the parsing of settings."""
