"""`raftkv export` and `raftkv import`. They use only etcd's API. docs/reference/export-format.md has the format and the rules."""
