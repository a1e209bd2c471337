"""Fault injection for raftkv: in a simulator, on real processes, and with planted bugs."""

import raftkv_cli as _raftkv_cli  # noqa: F401  # checks the installation
