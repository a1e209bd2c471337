"""Generated from proto/raftkv/clients.proto by proto/generate.py. Do not edit."""

from raftkv.pb import rpc
from raftkv.pb.pool import load

DESCRIPTOR = load(
    b'\n\x14raftkv/clients.proto\x12\traftkv.v1\x1a\x0eetcd/rpc.prot'
    b'o"\x14\n\x12ListClientsRequest"\x7f\n\x13ListClientsResponse\x124'
    b'\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.ResponseHeaderR\x06he'
    b'ader\x122\n\x07members\x18\x02 \x03(\x0b2\x18.raftkv.v1.MemberClientsR'
    b'\x07members"|\n\rMemberClients\x12\x0e\n\x02id\x18\x01 \x01(\x04R\x02id\x12\x12\n\x04nam'
    b'e\x18\x02 \x01(\tR\x04name\x12\x14\n\x05error\x18\x03 \x01(\tR\x05error\x121\n\x07clients\x18\x04'
    b' \x03(\x0b2\x17.raftkv.v1.ClientStatusR\x07clients"\xda\x01\n\x0cClien'
    b'tStatus\x12\x18\n\x07address\x18\x01 \x01(\tR\x07address\x12\x12\n\x04user\x18\x02 \x01(\tR'
    b'\x04user\x12\x1a\n\x08protocol\x18\x03 \x01(\tR\x08protocol\x12\x15\n\x06age_ms\x18\x04 \x01('
    b'\x04R\x05ageMs\x12\x1a\n\x08requests\x18\x05 \x01(\x04R\x08requests\x12\x18\n\x07watches\x18'
    b'\x06 \x01(\x04R\x07watches\x12\x16\n\x06leases\x18\x07 \x01(\x04R\x06leases\x12\x1b\n\tlease_'
    b'ids\x18\x08 \x03(\x03R\x08leaseIds2P\n\x07Clients\x12E\n\x04List\x12\x1d.raftkv.'
    b'v1.ListClientsRequest\x1a\x1e.raftkv.v1.ListClientsRes'
    b'ponseb\x06proto3',
    globals(),
)
