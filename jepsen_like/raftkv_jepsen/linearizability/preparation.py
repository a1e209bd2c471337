"""Prepares a history for the search: the returns in order, the pending operations at each, and the classes of interchangeable
operations.

Operations with an end are *required*: each takes place between its call and its end. The others are *optional*: each takes place
after its call, or never. The search proceeds from return to return. At return `r` the candidates are the operations called before
it that have not returned before it. A required operation has its own bit while it is pending. Bits are reused, so a configuration
stays small for any length of the history.

Operations with equal actions are interchangeable. Of several pending ones, the search places the one that returns first (an
exchange argument shows that any other order can be rearranged), and optional ones last. So a class of `n` equal operations has `n
+ 1` possible uses instead of `2 ** n`. Optional operations are therefore only counted, with a bit field for each class.
"""

import heapq
from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from operator import attrgetter

from raftkv_jepsen.history import Operation
from raftkv_jepsen.models.model import Action, Model, note_operation

NEVER = 1 << 60


@dataclass(slots=True)
class Required:
    """An operation with an end: its bit, the number of its action, and the range of returns at which it may take place."""

    operation: Operation
    code: int
    reads: bool
    first: int
    last: int
    bit: int = 0


@dataclass(slots=True)
class Optional:
    """A class of equal operations without an end, in the order of their calls."""

    code: int
    operations: list[Operation]
    first: list[int]
    """For each operation, the first return after its call."""
    until: int
    """The last return that it can influence."""
    one: int = 0
    """Added to the count of used optional operations when one of them is placed."""
    shift: int = 0


@dataclass(slots=True)
class PreparedHistory:
    """A prepared history. `pending[r]` has the required operations that may take place before return `r`, in the order of their
    returns.
    """

    actions: list[Action]
    returns: list[Required]
    pending: list[tuple[Required, ...]]
    optional: list[Optional]
    field_bits: int
    guard: int
    """The highest bit of each field of the optional count, to compare all fields at once."""
    ignored: list[Operation] = field(default_factory=list)


def prepare(operations: Sequence[Operation], model: Model) -> PreparedHistory:
    """Prepares the operations of one part.

    Raises:
        ModelError: the model does not support an operation.
    """
    codes: dict[Action, int] = {}
    required: list[tuple[Operation, Action]] = []
    optional: list[tuple[Operation, Action]] = []
    ignored: list[Operation] = []
    for operation in operations:
        try:
            action = model.action(operation)
            if action is None or (operation.end is None and model.reads(action)):
                ignored.append(operation)
            else:
                (optional if operation.end is None else required).append((operation, action))
                codes.setdefault(action, len(codes))
        except Exception as error:
            note_operation(error, operation)
            raise
    required.sort(key=lambda pair: pair[0].end or 0)
    ends = [operation.end or 0 for operation, _ in required]
    returns = _required(required, ends, codes, model)
    classes = _optional(required, optional, ends, codes, model)
    field_bits = max((len(c.operations) for c in classes), default=0).bit_length() + 1
    for place, optional_class in enumerate(classes):
        optional_class.shift = place * field_bits
        optional_class.one = 1 << optional_class.shift
    guard = sum(1 << (place * field_bits + field_bits - 1) for place in range(len(classes)))
    return PreparedHistory(list(codes), returns, _pending(returns), classes, field_bits, guard, ignored)


def _required(pairs: list[tuple[Operation, Action]], ends: list[int], codes: dict[Action, int], model: Model) -> list[Required]:
    required = []
    for place, (operation, action) in enumerate(pairs):
        try:
            required.append(Required(operation, codes[action], model.reads(action), bisect_left(ends, operation.call), place))
        except Exception as error:
            note_operation(error, operation)
            raise
    return required


def _optional(
    required: list[tuple[Operation, Action]],
    pairs: list[tuple[Operation, Action]],
    ends: list[int],
    codes: dict[Action, int],
    model: Model,
) -> list[Optional]:
    pairs.sort(key=lambda pair: pair[0].call)
    demands = model.demands([(action, place) for place, (_, action) in enumerate(required)], [action for _, action in pairs])
    classes: dict[int, Optional] = {}
    for operation, action in pairs:
        first = bisect_left(ends, operation.call)
        until = NEVER if demands is None else demands.get(action, -1)
        if first > min(until, len(ends) - 1):
            continue
        known = classes.setdefault(codes[action], Optional(codes[action], [], [], until))
        known.operations.append(operation)
        known.first.append(first)
    return list(classes.values())


def _pending(returns: list[Required]) -> list[tuple[Required, ...]]:
    """Also assigns the bits."""
    begins: dict[int, list[Required]] = defaultdict(list)
    for required in returns:
        begins[required.first].append(required)
    free: list[int] = []
    used = 0
    now: list[Required] = []
    by_return = attrgetter("last")
    pending = []
    for place, returning in enumerate(returns):
        for required in begins.get(place, ()):
            if free:
                required.bit = 1 << heapq.heappop(free)
            else:
                required.bit = 1 << used
                used += 1
            insort(now, required, key=by_return)
        pending.append(tuple(now))
        now.remove(returning)
        heapq.heappush(free, returning.bit.bit_length() - 1)
    return pending
