"""Reads and writes bbolt databases, the files in which etcd keeps its data and sends its snapshots.

A database is a file of pages; page ids count from the start of the file. Integers are little-endian.

    page 0, 1    meta: page size, root of the bucket of buckets, page id of the freelist, number of pages, FNV-1a checksum
    others       branch (key -> page id), leaf (key -> value), freelist; a page may continue in those behind it (overflow)

A bucket is a B+ tree. The root bucket's leaves hold the other buckets: name -> page id of the tree's root. A small bucket may
be inline: the value is its only page. Nested buckets below the first level do not occur in etcd and are not supported.
"""

from raftkv.server.replica.backup.bbolt.reader import Database
from raftkv.server.replica.backup.bbolt.writer import Bucket, Row, database_pages

__all__ = ["Bucket", "Database", "Row", "database_pages"]
