"""The interface of models: states, and the effect of operations on them.

A model converts each operation to an action: a hashable value with the request and its response. Operations with equal actions
are interchangeable, which the search exploits. `step` returns the states after an action: none if the response is impossible in
that state, several if the outcome is not determined.
"""

from abc import ABC, abstractmethod
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from raftkv_jepsen.errors import ModelError
from raftkv_jepsen.history import Operation

State = Any
Action = Any
ANY = object()
"""The state that an action needs if it is possible in several."""
WHOLE = "whole"
"""The name of the only part of a history that is not partitioned."""


@dataclass(frozen=True, slots=True)
class Window:
    """An action, the first return after which it may take place, and the return before which it must."""

    action: Action
    first: int
    last: int


class Model(ABC):
    """Base class of the models. Instances are small and can be pickled."""

    name: ClassVar[str]
    finite: ClassVar[bool] = False
    """Whether a set of actions can reach only a few states, so that checking all of them is cheap."""

    @abstractmethod
    def initial(self) -> State:
        """Returns the state before the first operation."""

    @abstractmethod
    def action(self, operation: Operation) -> Action | None:
        """Returns the operation's effect and response; None if it can neither change nor refute anything.

        Raises:
            ModelError: the model does not support the operation.
        """

    @abstractmethod
    def step(self, state: State, action: Action) -> Sequence[State]:
        """Returns all possible states after the action."""

    def reads(self, action: Action) -> bool:  # noqa: ARG002  (the default)
        """Returns whether the action never changes the state. Then placing it as early as possible is always right."""
        return False

    def needs(self, action: Action) -> State:  # noqa: ARG002
        """Returns the only state in which the action is possible; ANY if there are several."""
        return ANY

    def overwrites(self, action: Action) -> bool:  # noqa: ARG002
        """Returns whether the action is always possible and leads to the same state."""
        return False

    def part(self, operation: Operation) -> Hashable:
        """Returns the independent object of the operation. Each object is checked by itself (Herlihy and Wing, theorem 1)."""
        key: Hashable = operation.key
        return key

    def partitionable(self, operations: Sequence[Operation]) -> bool:  # noqa: ARG002
        """Returns whether `part` may be used, because no operation involves several objects."""
        return True

    def goals(self, required: Sequence[Window], optional: Sequence[Window]) -> list[State] | None:  # noqa: ARG002
        """Returns for each return a state that must still be reached; ANY if nothing is known. None: the model has no goals.

        The goal of return `r` must be ahead of all configurations that have not passed `r`. `required` is in the order of the
        returns.
        """
        return None

    def leads_to(self, state: State, goal: State) -> bool:  # noqa: ARG002
        """Returns whether the goal may be reachable from the state."""
        return True

    def demands(self, required: Sequence[tuple[Action, int]], optional: Sequence[Action]) -> dict[Action, int] | None:  # noqa: ARG002
        """Returns for each of `optional` the last return that it can influence. `required` has pairs of an action and its
        position among the returns.

        Actions that are missing in the result have no influence. None: unknown, so all may matter.
        """
        return None


def note_operation(error: Exception, operation: Operation) -> None:
    """Records the operation on which a model raised. The exception keeps its type, which callers may catch."""
    vars(error)["_failing_operation"] = operation  # a frozen dataclass rejects setattr and add_note


def failing_operation(error: Exception) -> Operation | None:
    """Returns the operation of `note_operation`, also from another process."""
    return vars(error).get("_failing_operation")


def unknown_operation(model: Model, operation: Operation) -> ModelError:
    """Returns the error for an unsupported operation."""
    return ModelError(f"model {model.name} does not support {operation}")
