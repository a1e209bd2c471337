"""Recognizes the transaction with which a worker claims an item of a queue (raftkv.recipes.delivery).

    compare   NAME/claims/ITEM does not exist, and NAME/items/ITEM is unchanged
    success   put the claim, with a lease and a short value; write the item again with its value; delete any keys
    failure   read

So it adds one small leased key for an existing item, and nothing else. The effect of a `claim` entry depends on this definition,
so another definition needs another command.
"""

from typing import Final

from raftkv.pb.rpc import Compare, PutRequest, TxnRequest

MAX_CLAIM_VALUE_BYTES: Final = 32


def claimed_item(request: TxnRequest) -> bytes:
    """The key of the item that a transaction claims; empty if the transaction is not a claim."""
    if len(request.compare) != 2 or len(request.success) < 2:
        return b""
    claim = request.success[0].request_put
    folder, _, name = claim.key.rpartition(b"/")
    if not (folder.endswith(b"/claims") and claim.lease and len(claim.value) <= MAX_CLAIM_VALUE_BYTES):
        return b""
    item = folder.removesuffix(b"/claims") + b"/items/" + name
    absent, unchanged = request.compare
    is_claim = (
        absent == Compare(key=claim.key, target=Compare.CREATE, create_revision=0)
        and unchanged == Compare(key=item, target=Compare.MOD, mod_revision=unchanged.mod_revision)
        and request.success[1].request_put == PutRequest(key=item, ignore_value=True)
        and all(operation.HasField("request_delete_range") for operation in request.success[2:])
        and all(operation.HasField("request_range") for operation in request.failure)
    )
    return item if is_claim else b""
