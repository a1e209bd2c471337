"""The search for an order: the algorithm of Wing and Gong (1993) with Lowe's cache of configurations (2017), and lazy placement.

A configuration is a state of the search:

    place      the number of returns that are passed; all their operations have been placed
    mask       the pending required operations that have been placed
    used       the number of placed optional operations of each class
    state      the resulting state of the object

The search is depth first and lazy: it places an operation only when the next return needs it, or an operation before it. Five
rules keep the search small without losing any order.

 1. An action that changes no state (a read) is placed as soon as possible: moving it there in any order leaves all other
    responses unchanged.
 2. Of equal actions, the one that returns first is placed first (see preparation.py).
 3. A configuration is searched only once. One that differs from a searched one only by more used optional operations cannot do
    more.
 4. If a model has few states and none that the pending actions can reach allows the next return, the search goes back.
 5. If a model knows what will be observed later (strings only grow), and a state cannot lead there, the search goes back, too.

States and actions are represented by numbers, and each transition is computed once.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from raftkv_jepsen.history import Operation
from raftkv_jepsen.linearizability.budget import STEPS_BETWEEN_CLOCK_READS, Budget
from raftkv_jepsen.linearizability.heuristics import Heuristics
from raftkv_jepsen.linearizability.preparation import NEVER, PreparedHistory, Required
from raftkv_jepsen.linearizability.transitions import Transitions
from raftkv_jepsen.models.model import ANY, Model, Window, note_operation
from raftkv_jepsen.verdict import Validity

Path = tuple[Any, Operation] | None
"""The order so far as a linked list from the end, so that orders share their beginning."""


@dataclass(slots=True)
class SearchResult:
    """`order` is the longest that was found; `impossible` is the first return that no order passes."""

    validity: Validity
    steps: int
    order: list[Operation]
    impossible: Operation | None
    lacks_memory: bool = False


@dataclass(slots=True)
class Configuration:
    """A node of the search tree."""

    place: int
    mask: int
    used: int
    state: int
    path: Path


class Search:
    """The search over one part of a history."""

    def __init__(self, prepared: PreparedHistory, model: Model, budget: Budget) -> None:
        self._prepared = prepared
        self._budget = budget
        self._finite = model.finite
        self._transitions = Transitions(model, prepared.actions)
        self._rows = self._transitions.rows
        self._heuristics = Heuristics(prepared, model, self._transitions)
        self._seen: dict[tuple[int, int, int], list[int]] = {}
        self._reading: list[list[Required] | None] = [None] * len(prepared.returns)
        self._model = model
        self._goals = model.goals(
            [Window(prepared.actions[each.code], each.first, each.last) for each in prepared.returns],
            [Window(prepared.actions[each.code], each.first[0], NEVER) for each in prepared.optional],
        )
        self._passable: dict[tuple[int, int], bool] = {}
        self.steps = 0
        self._furthest = -1
        self._furthest_path: Path = None

    def run(self) -> SearchResult:
        """Searches until there is a result or the budget is used up."""
        try:
            return self._search()
        except MemoryError:
            self._seen.clear()
            self._transitions.clear()
        return SearchResult(Validity.UNKNOWN, self.steps, [], None, lacks_memory=True)

    def _search(self) -> SearchResult:
        returns = self._prepared.returns
        stack: list[Configuration | Iterator[Configuration]] = [Configuration(0, 0, 0, self._transitions.initial, None)]
        next_clock_read = STEPS_BETWEEN_CLOCK_READS
        while stack:
            if self.steps >= next_clock_read:
                if self._budget.spent(self.steps):
                    return self._result(Validity.UNKNOWN)
                if self._budget.memory.is_exceeded():
                    raise MemoryError
                next_clock_read = self.steps + STEPS_BETWEEN_CLOCK_READS
            top = stack[-1]
            if isinstance(top, Configuration):
                stack.pop()
                settled = self._advance(top)
                if settled.place > self._furthest:
                    self._furthest, self._furthest_path = settled.place, settled.path
                if settled.place == len(returns):
                    return self._result(Validity.OK)
                if self._is_on_course(settled) and self._is_new(settled):
                    stack.append(self._followers(settled))
            else:
                follower = next(top, None)
                if follower is None:
                    stack.pop()
                else:
                    stack.append(follower)
        return self._result(Validity.VIOLATION)

    def _advance(self, configuration: Configuration) -> Configuration:
        """Places all possible reads, and passes all returns whose operations have been placed."""
        returns = self._prepared.returns
        place, mask, state, path = configuration.place, configuration.mask, configuration.state, configuration.path
        while place < len(returns):
            bit = returns[place].bit
            if mask & bit:
                mask ^= bit
                place += 1
                continue
            row = self._rows[state]
            for required in self._reading[place] or self._reads_at(place):
                if not mask & required.bit:
                    followers = row.get(required.code)
                    if followers is None:
                        self.steps += 1
                        try:
                            followers = self._transitions.compute(state, required.code)
                        except Exception as error:
                            note_operation(error, required.operation)
                            raise
                    if followers:
                        mask |= required.bit
                        path = (path, required.operation)
            if not mask & bit:
                break
        return Configuration(place, mask, configuration.used, state, path)

    def _reads_at(self, place: int) -> list[Required]:
        reading = self._reading[place] = [required for required in self._prepared.pending[place] if required.reads]
        return reading

    def _is_on_course(self, configuration: Configuration) -> bool:
        """Rule 5: returns whether later observations are still possible."""
        if self._goals is None:
            return True
        goal = self._goals[configuration.place]
        return goal is ANY or self._model.leads_to(self._transitions.state(configuration.state), goal)

    def _is_new(self, configuration: Configuration) -> bool:
        """Rule 3: using more optional operations than a configuration that was searched cannot help."""
        key = (configuration.place, configuration.mask, configuration.state)
        tried = self._seen.get(key)
        used, guard = configuration.used, self._prepared.guard
        if tried is None:
            self._seen[key] = [used]
            return True
        guarded = used | guard
        for other in tried:
            if (guarded - other) & guard == guard:  # no field of `used` is smaller than that of `other`
                return False
        tried[:] = [other for other in tried if ((other | guard) - used) & guard != guard]
        tried.append(used)
        return True

    def _followers(self, configuration: Configuration) -> Iterator[Configuration]:
        """Returns the next configurations, most promising first: those that place the next return, those that make it possible,
        then the others.
        """
        returning = self._prepared.returns[configuration.place]
        try:
            if self._finite and not self._can_pass_next_return(configuration, returning):
                return
            if self._heuristics.helps:
                hidden = self._hide(configuration)
                if hidden is not None:
                    yield from self._best(hidden, returning)
            if not returning.reads:
                yield from self._take(configuration, returning)
            later: list[Configuration] = []
            for follower in self._others(configuration, returning):
                if self._transitions.follow(follower.state, returning.code):
                    yield follower
                else:
                    later.append(follower)
        except Exception as error:
            self._note_failed_operation(error, configuration)
            raise
        yield from later

    def _note_failed_operation(self, error: Exception, configuration: Configuration) -> None:
        """Many operations may share the action on which the model raised. Names the one that the search was placing."""
        code = self._transitions.failed_code
        pending = sorted(self._prepared.pending[configuration.place], key=lambda each: configuration.mask & each.bit)
        candidates = [each.operation for each in pending if each.code == code]
        candidates += [each.operations[0] for each in self._prepared.optional if each.code == code]
        if candidates:
            note_operation(error, candidates[0])

    def _hide(self, configuration: Configuration) -> Configuration | None:
        """Returns the configuration after the heuristics have placed unneeded writes; None if there are none."""
        place, path = configuration.place, configuration.path
        mask, state, taken = self._heuristics.hide(
            place, configuration.mask, configuration.state, self._prepared.pending[place]
        )
        if not taken:
            return None
        self.steps += len(taken)
        for required in taken:
            path = (path, required.operation)
        return Configuration(place, mask, configuration.used, state, path)

    def _best(self, configuration: Configuration, returning: Required) -> Iterator[Configuration]:
        """Returns the most promising next steps: the configuration itself if it has placed the next return, otherwise those
        that do.
        """
        if configuration.mask & returning.bit:
            yield configuration
            return
        if not returning.reads:
            yield from self._take(configuration, returning)
        for follower in self._others(configuration, returning):
            if self._transitions.follow(follower.state, returning.code):
                yield follower

    def _take(self, configuration: Configuration, required: Required) -> Iterator[Configuration]:
        self.steps += 1
        for state in self._transitions.follow(configuration.state, required.code):
            yield Configuration(
                configuration.place,
                configuration.mask | required.bit,
                configuration.used,
                state,
                (configuration.path, required.operation),
            )

    def _others(self, configuration: Configuration, returning: Required) -> Iterator[Configuration]:
        place, mask = configuration.place, configuration.mask
        taken = {returning.code}
        for required in self._prepared.pending[place]:
            if not required.reads and not mask & required.bit and required.code not in taken:
                taken.add(required.code)
                yield from self._take(configuration, required)
        size = (1 << self._prepared.field_bits) - 1
        for optional in self._prepared.optional:
            if optional.until < place or optional.code in taken:
                continue
            count = (configuration.used >> optional.shift) & size
            if count < len(optional.operations) and optional.first[count] <= place:
                self.steps += 1
                for state in self._transitions.follow(configuration.state, optional.code):
                    if state != configuration.state:
                        path = (configuration.path, optional.operations[count])
                        yield Configuration(place, mask, configuration.used + optional.one, state, path)

    def _can_pass_next_return(self, configuration: Configuration, returning: Required) -> bool:
        """Rule 4. Ignores used operations, so that the result holds for all configurations with this place and state."""
        key = (configuration.place, configuration.state)
        known = self._passable.get(key)
        if known is None:
            known = self._passable[key] = self._reachable(configuration, returning)
        return known

    def _reachable(self, configuration: Configuration, returning: Required) -> bool:
        place = configuration.place
        codes = {required.code for required in self._prepared.pending[place] if not required.reads}
        codes.update(c.code for c in self._prepared.optional if c.first[0] <= place <= c.until)
        reached = {configuration.state}
        waiting = [configuration.state]
        while waiting:
            state = waiting.pop()
            if self._transitions.follow(state, returning.code):
                return True
            self.steps += len(codes)
            for code in codes:
                for follower in self._transitions.follow(state, code):
                    if follower not in reached:
                        reached.add(follower)
                        waiting.append(follower)
        return False

    def _result(self, validity: Validity) -> SearchResult:
        order: list[Operation] = []
        path = self._furthest_path
        while path is not None:
            path, operation = path
            order.append(operation)
        order.reverse()
        impossible = None
        if validity is Validity.VIOLATION:
            impossible = self._prepared.returns[self._furthest].operation
        return SearchResult(validity, self.steps, order, impossible)
