"""Generated from proto/raftkv/space.proto by proto/generate.py. Do not edit."""

from raftkv.pb import rpc
from raftkv.pb.pool import load

DESCRIPTOR = load(
    b'\n\x12raftkv/space.proto\x12\traftkv.v1\x1a\x0eetcd/rpc.proto"'
    b'\\\n\x13MeasureSpaceRequest\x12\x10\n\x03key\x18\x01 \x01(\x0cR\x03key\x12\x1b\n\trang'
    b'e_end\x18\x02 \x01(\x0cR\x08rangeEnd\x12\x16\n\x06cursor\x18\x03 \x01(\x0cR\x06cursor"\x93\x01'
    b'\n\nSpaceEntry\x12\x12\n\x04name\x18\x01 \x01(\x0cR\x04name\x12\x12\n\x04keys\x18\x02 \x01(\x03R\x04'
    b'keys\x12\x1d\n\nlive_bytes\x18\x03 \x01(\x03R\tliveBytes\x12!\n\x0cold_versi'
    b'ons\x18\x04 \x01(\x03R\x0boldVersions\x12\x1b\n\told_bytes\x18\x05 \x01(\x03R\x08oldBy'
    b'tes"\xab\x01\n\x14MeasureSpaceResponse\x124\n\x06header\x18\x01 \x01(\x0b2\x1c.e'
    b'tcdserverpb.ResponseHeaderR\x06header\x12/\n\x07entries\x18\x02 '
    b'\x03(\x0b2\x15.raftkv.v1.SpaceEntryR\x07entries\x12\x16\n\x06cursor\x18\x03 '
    b'\x01(\x0cR\x06cursor\x12\x14\n\x05count\x18\x04 \x01(\x03R\x05count2S\n\x05Space\x12J\n\x07Me'
    b'asure\x12\x1e.raftkv.v1.MeasureSpaceRequest\x1a\x1f.raftkv.v'
    b'1.MeasureSpaceResponseb\x06proto3',
    globals(),
)
