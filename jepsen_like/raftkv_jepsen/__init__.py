"""Checkers for histories of operations."""

import raftkv_cli as _raftkv_cli  # noqa: F401  # checks the installation
