"""Represents states and actions by numbers, and computes transitions when they are first needed."""

from typing import Any

from raftkv_jepsen.models.model import Model, State


class Transitions:
    """`rows[state][code]` has the following states, after `follow` or `compute` has computed them."""

    def __init__(self, model: Model, actions: list[Any]) -> None:
        self._model = model
        self._actions = actions
        self._numbers: dict[State, int] = {}
        self._states: list[State] = []
        self.rows: list[dict[int, tuple[int, ...]]] = []
        self.failed_code: int | None = None
        """The action on which the model has raised."""
        self.initial = self.number(model.initial())

    def number(self, state: State) -> int:
        """Returns the number of a state; equal states have the same."""
        number = self._numbers.get(state)
        if number is None:
            number = self._numbers[state] = len(self._states)
            self._states.append(state)
            self.rows.append({})
        return number

    def compute(self, state: int, code: int) -> tuple[int, ...]:
        """Computes the transition with the model and caches it."""
        try:
            followers = self._model.step(self._states[state], self._actions[code])
            row = self.rows[state][code] = tuple([self.number(follower) for follower in followers])
        except Exception:
            self.failed_code = code
            raise
        return row

    def clear(self) -> None:
        """Frees the states. No other method works afterwards."""
        self._numbers.clear()
        self._states.clear()
        self.rows.clear()

    def state(self, number: int) -> State:
        """Returns the state with this number."""
        return self._states[number]

    def follow(self, state: int, code: int) -> tuple[int, ...]:
        """Returns the following states."""
        followers = self.rows[state].get(code)
        return self.compute(state, code) if followers is None else followers
