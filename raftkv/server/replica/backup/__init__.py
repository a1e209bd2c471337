"""Backups in etcd's format, and the restore of every format."""
