"""Page headers, elements and the meta page of a bbolt database."""

from struct import Struct
from typing import NamedTuple

PAGE_SIZE = 4096
"""The page size of databases that raftkv writes. Readers get it from the meta page."""

BRANCH, LEAF, META, FREELIST = 0x01, 0x02, 0x04, 0x10
"""Page flags."""
BUCKET = 0x01
"""Flag of a leaf element whose value is a bucket."""
NO_FREELIST = 2**64 - 1
"""In place of the freelist's page id: all pages that no tree has are free."""

HEADER = Struct("<QHHI")
"""The header of every page: page id, flags, number of elements, number of overflow pages."""
LEAF_ELEMENT = Struct("<IIII")
"""Flags, position of the key relative to this element, key length, value length. The value follows the key."""
BRANCH_ELEMENT = Struct("<IIQ")
"""Position of the key relative to this element, key length, page id of the child."""
BUCKET_HEADER = Struct("<QQ")
"""Page id of the root, or 0 if the bucket's only page follows; sequence number, which etcd does not use."""

_MAGIC, _VERSION = 0xED0CDAED, 2
_META = Struct("<IIIIQQQQQ")
_CHECKSUM = Struct("<Q")
META_BYTES = HEADER.size + _META.size + _CHECKSUM.size


class Meta(NamedTuple):
    """The content of a meta page. The database has two, written in turn: the valid one with the higher transaction id counts."""

    page_size: int
    root: int
    """Page id of the root bucket's tree."""
    freelist: int
    pages: int
    """The number of pages in use; the file may be longer."""
    transaction: int

    def encode(self, page_id: int) -> bytes:
        """The whole page."""
        fields = _META.pack(_MAGIC, _VERSION, self.page_size, 0, self.root, 0, self.freelist, self.pages, self.transaction)
        page = HEADER.pack(page_id, META, 0, 0) + fields + _CHECKSUM.pack(fnv1a(fields))
        return page.ljust(self.page_size, b"\0")

    @classmethod
    def decode(cls, page: bytes) -> Meta | None:
        """The meta data of a page; None if it is not a valid meta page."""
        if len(page) < META_BYTES:
            return None
        fields = page[HEADER.size : HEADER.size + _META.size]
        (checksum,) = _CHECKSUM.unpack_from(page, HEADER.size + _META.size)
        magic, version, page_size, _, root, _, freelist, pages, transaction = _META.unpack(fields)
        if (magic, version) != (_MAGIC, _VERSION) or checksum != fnv1a(fields):
            return None
        return cls(page_size, root, freelist, pages, transaction)


def fnv1a(data: bytes) -> int:
    """The 64-bit FNV-1a hash."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value
