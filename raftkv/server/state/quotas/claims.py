"""Recognizes the transactions with which a worker claims an item of a queue (raftkv.recipes.delivery).

              a claim                                        the return of an item that an interrupted `get` has removed
    compare   no claim, and the item is unchanged            no item
    success   put the claim; write the item again with its   put the claim; put the item; put the index of its id
              value; delete any keys
    failure   read                                           read

A claim has a lease, and a short value with CLAIM_MARK. Claims of 0.9 lack that mark, because it cannot always return an item in
this way. The effect of a `claim` entry depends on this definition, so another definition needs another command.
"""

from typing import Final

from raftkv.pb.rpc import Compare, PutRequest, TxnRequest
from raftkv.recipes.queue_keys import CLAIM_MARK

MAX_CLAIM_VALUE_BYTES: Final = 32


def claimed_item(request: TxnRequest) -> bytes:
    """The key of the item that a transaction claims; empty if the transaction is not a claim."""
    if len(request.success) < 2 or not request.success[0].request_put.value.startswith(CLAIM_MARK):
        return b""
    claim = request.success[0].request_put
    folder, _, name = claim.key.rpartition(b"/")
    if not (folder.endswith(b"/claims") and claim.lease and len(claim.value) <= MAX_CLAIM_VALUE_BYTES):
        return b""
    item = folder.removesuffix(b"/claims") + b"/items/" + name
    only_reads = all(operation.HasField("request_range") for operation in request.failure)
    return item if only_reads and (_claims(request, claim.key, item) or _returns(request, item)) else b""


def _claims(request: TxnRequest, claim: bytes, item: bytes) -> bool:
    if len(request.compare) != 2:
        return False
    absent, unchanged = request.compare
    return (
        absent == Compare(key=claim, target=Compare.CREATE, create_revision=0)
        and unchanged == Compare(key=item, target=Compare.MOD, mod_revision=unchanged.mod_revision)
        and request.success[1].request_put == PutRequest(key=item, ignore_value=True, prev_kv=True)
        and all(operation.HasField("request_delete_range") for operation in request.success[2:])
    )


def _returns(request: TxnRequest, item: bytes) -> bool:
    """The server cannot know that the item has existed, so only CLAIM_FACTOR limits this."""
    return (
        list(request.compare) == [Compare(key=item, target=Compare.CREATE, create_revision=0)]
        and request.success[1].request_put.key == item
        and len(request.success) <= 3
    )
