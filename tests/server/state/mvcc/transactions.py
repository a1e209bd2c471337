"""Random transactions of the kind that the codecs read without protobuf."""

from random import Random
from typing import Any

from raftkv.pb.rpc import Compare, PutRequest, TxnRequest
from raftkv_chaos.rigs.requests import delete, get, txn

NAMES = (b"a", b"b", b"b\0", b"c")


def random_plain_txn(dice: Random) -> TxnRequest:
    if dice.random() < 0.2:
        return txn(*[PutRequest(key=key, value=dice.choice([b"", b"v"])) for key in dice.sample(NAMES, dice.randrange(1, 4))])

    def operation() -> list[Any]:
        key = dice.choice(NAMES)
        put = PutRequest(key=key, value=dice.choice([b"", b"v"]), lease=dice.choice([0, 0, 1, 2, 3]))  # there is no lease 3
        return dice.choice([[], [put], [put], [delete(key)], [get(key)]])

    field = dice.choice(["version", "create_revision", "mod_revision"])
    target = {"version": Compare.VERSION, "create_revision": Compare.CREATE, "mod_revision": Compare.MOD}[field]
    number = dice.choice([-1, 0, 1, 2, dice.randrange(300)])
    compare = Compare(key=dice.choice(NAMES), target=target, result=dice.randrange(4), **{field: number})
    return txn(*operation(), failure=operation(), compare=[compare])
