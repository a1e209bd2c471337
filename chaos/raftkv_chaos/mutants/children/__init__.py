"""The folder that raftkv_chaos.mutants.planting puts on the path of child processes."""
