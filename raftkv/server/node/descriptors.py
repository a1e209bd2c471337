"""Limits client connections to the file descriptors that RocksDB and the peers leave, because a node must stop if RocksDB cannot
get one.
"""

import resource

import structlog

log = structlog.get_logger(__name__)

RESERVED = 640
"""256 tables that RocksDB keeps open (storage/rocks_options.py), its log and new files, and 256 connections of peers."""


def raise_open_file_limit() -> int:
    """Raises the soft limit of descriptors to the hard one. Returns the limit."""
    limit, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit != most:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
            limit = most
        except (OSError, ValueError) as error:
            log.warning("cannot raise the limit of open files", soft=limit, hard=most, reason=str(error))
    return limit


def connections_within_limit(wanted: int, servers: int = 1) -> int:
    """Raises the soft limit of descriptors to the hard one. Returns how many client connections it allows each of several servers,
    at most `wanted`.
    """
    limit = raise_open_file_limit()
    if limit == resource.RLIM_INFINITY:
        return wanted
    allowed = min(wanted, (limit - min(RESERVED, limit // 2)) // servers)
    if allowed < wanted:
        log.warning(
            "the limit of open files (ulimit -Hn) allows fewer client connections than --max-connections",
            open_files=limit,
            connections=allowed,
            max_connections=wanted,
        )
    return allowed
