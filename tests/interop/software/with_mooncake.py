"""A client of Mooncake's store. Each line of input is `put KEY` or `get KEY`, and is answered with `result: True` or `result: False`."""

import sys

from mooncake.store import MooncakeDistributedStore

MIB = 1 << 20

store = MooncakeDistributedStore()
assert store.setup("127.0.0.1", "P2PHANDSHAKE", 64 * MIB, 16 * MIB, "tcp", "", sys.argv[1]) == 0
for line in sys.stdin:
    action, key = line.split()
    value = key.encode() * 100
    done = store.put(key, value) == 0 if action == "put" else store.get(key) == value
    sys.stdout.write(f"result: {done}\n")
    sys.stdout.flush()
