"""Generated from proto/raftkv/owners.proto by proto/generate.py. Do not edit."""

from raftkv.pb.pool import load

DESCRIPTOR = load(
    b'\n\x13raftkv/owners.proto\x12\traftkv.v1"\xbc\x01\n\x08KeyOwner\x12\x10\n'
    b'\x03key\x18\x01 \x01(\x0cR\x03key\x12\x12\n\x04host\x18\x02 \x01(\tR\x04host\x12\x10\n\x03pid\x18\x03 \x01(\r'
    b'R\x03pid\x12\x18\n\x07program\x18\x04 \x01(\tR\x07program\x12\x14\n\x05holds\x18\x05 \x01(\x08R\x05'
    b'holds\x12\x1a\n\x06age_ms\x18\x06 \x01(\x04H\x00R\x05ageMs\x88\x01\x01\x12!\n\x0cstopping_fo'
    b'r\x18\x07 \x01(\tR\x0bstoppingForB\t\n\x07_age_ms"8\n\tKeyOwners\x12+\n\x06'
    b'owners\x18\x01 \x03(\x0b2\x13.raftkv.v1.KeyOwnerR\x06owners"\x16\n\x14Rep'
    b'ortOwnersResponse"\'\n\x11FindOwnersRequest\x12\x12\n\x04keys\x18\x01'
    b' \x03(\x0cR\x04keys2\x85\x01\n\x06Owners\x12?\n\x06Report\x12\x14.raftkv.v1.KeyO'
    b'wners\x1a\x1f.raftkv.v1.ReportOwnersResponse\x12:\n\x04Find\x12\x1c'
    b'.raftkv.v1.FindOwnersRequest\x1a\x14.raftkv.v1.KeyOwne'
    b'rsb\x06proto3',
    globals(),
)
