"""Checks whether a recorded history of register operations is linearizable, and reports the operations that fit no
valid order.

In a linearizable history, each operation takes effect at one instant between its start and its end, and every read
returns the value last written. The search is Wing and Gong's algorithm, with Lowe's memoization of visited states.
Registers are checked one by one, since linearizability is a local property (Herlihy and Wing 1990, theorem 1). An
operation with an unknown outcome may take effect at any time after its start, or never. This module uses neither trio
nor files.

Histories are stored as JSON lines; see `Operation.to_line` and `Operation.from_line`.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from enum import StrEnum
from math import inf

from attrs import asdict, evolve

from swarm.classes import frozen

SEARCH_STEPS_MAX = 2_000_000
"""The maximum number of search steps for one register, which take about ten seconds.

A history with distinct values needs a few steps per operation.
"""


class OperationKind(StrEnum):
    WRITE = "write"
    READ = "read"
    SWAP = "swap"
    """Compare and set: writes `value` if the register holds `expected`."""


Kind = OperationKind
"""The released name of `OperationKind`, kept as an alias."""


class OperationResult(StrEnum):
    """The outcome of an operation, as far as the client knows."""

    OK = "ok"
    FAIL = "fail"
    """The operation did not take effect, and never will."""
    UNKNOWN = "unknown"
    """The reply was lost. The operation may have taken effect, may still do so, or may never do so."""


@frozen
class Operation:
    """One call by a client. All times are in seconds on the same clock; `end` is when the reply arrived."""

    client: str
    register: str
    kind: OperationKind
    value: str | None
    """The value written or read. None stands for a register that was never written."""
    start: float
    end: float
    result: OperationResult = OperationResult.OK
    expected: str | None = None
    """The value that a swap replaces."""

    def to_line(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def from_line(cls, line: str) -> Operation:
        """Parse a line produced by `to_line`."""
        fields = json.loads(line)
        return cls(**{**fields, "kind": OperationKind(fields["kind"]), "result": OperationResult(fields["result"])})

    def __str__(self) -> str:
        argument = f"{self.expected!r} -> {self.value!r}" if self.kind is OperationKind.SWAP else repr(self.value)
        return f"{self.client} {self.kind} {self.register} {argument} {self.start:.3f}..{self.end:.3f} {self.result}"


@frozen
class LinearizabilityViolation:
    """A register whose history has no valid linearization."""

    register: str
    stuck: tuple[Operation, ...]
    """The candidates for the next operation after the longest valid prefix of the history. None of them can be applied
    at that point.
    """
    explained: tuple[Operation, ...]
    """The longest sequence of operations that could be linearized, in the order in which they take effect. The last
    operations show the register's value at that point.
    """

    def __str__(self) -> str:
        before = "\n".join(f"    {operation}" for operation in self.explained[-5:])
        stuck = "\n".join(f"    {operation}" for operation in self.stuck)
        return (
            f"register {self.register} is not linearizable\n  after {len(self.explained)} operations, the last being\n"
            f"{before}\n  none of these can be next\n{stuck}"
        )


class SearchLimitExceeded(Exception):
    """The search exceeded its step limit. Either too many operations are concurrent, or too many operations with an
    unknown outcome have the same value.
    """


def find_linearizability_violation(
    history: Iterable[Operation], initial: str | None = None
) -> LinearizabilityViolation | None:
    """Return the first violation in order of register name, or None if the history is linearizable.

    Raise `SearchLimitExceeded` if the search takes too many steps.
    """
    registers: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        if operation.result is not OperationResult.FAIL:
            registers[operation.register].append(operation)
    for register in sorted(registers):
        violation = _find_register_violation(registers[register], initial)
        if violation is not None:
            return violation
    return None


# --- operations of unknown outcome ---------------------------------------------------------------------------------
def _resolve_unknown_outcomes(operations: Sequence[Operation], initial: str | None) -> list[Operation]:
    """Return the operations to search, with unknown outcomes resolved where the values allow it.

    Reads with an unknown outcome are dropped. If only one operation can have written a value, there are two cases. If a
    successful operation observed the value, the write took effect before that operation ended. If none did, the write
    can be omitted.
    """
    resolved = [operation for operation in operations if operation.result is OperationResult.OK]
    unknown = [
        item for item in operations if item.result is OperationResult.UNKNOWN and item.kind is not OperationKind.READ
    ]
    writers = Counter(operation.value for operation in operations if operation.kind is not OperationKind.READ)
    writers[initial] += 1
    seen: dict[str | None, float] = {}
    for operation in resolved:
        _record_observed_value(seen, operation)
    # Repeat until nothing changes: a resolved swap observes its expected value, which may resolve another write.
    while True:
        open_ones: list[Operation] = []
        for operation in unknown:
            if writers[operation.value] == 1 and operation.value in seen:
                settled = evolve(operation, end=max(seen[operation.value], operation.start), result=OperationResult.OK)
                _record_observed_value(seen, settled)
                resolved.append(settled)
            else:
                open_ones.append(operation)
        if len(open_ones) == len(unknown):
            break
        unknown = open_ones
    ambiguous_values = {item.value for item in unknown if writers[item.value] > 1}
    if not ambiguous_values:
        return resolved
    # Several operations may have written these values, so they stay undecided.
    return resolved + [evolve(operation, end=inf) for operation in unknown]


def _record_observed_value(seen: dict[str | None, float], operation: Operation) -> None:
    if operation.kind is not OperationKind.WRITE:
        value = operation.value if operation.kind is OperationKind.READ else operation.expected
        seen[value] = min(seen.get(value, inf), operation.end)


# --- the search ----------------------------------------------------------------------------------------------------
def _find_register_violation(operations: Sequence[Operation], initial: str | None) -> LinearizabilityViolation | None:
    ordered = sorted(_resolve_unknown_outcomes(operations, initial), key=lambda item: (item.start, item.end))
    return _LinearizationSearch(ordered).run(initial)


@frozen
class _SearchState:
    """A state of the search: the operations that have taken effect, and the register's value.

    All operations before index `low` have taken effect. From `low` on, bit i of `mask` is set if the operation at index
    `low + i` has taken effect.
    """

    low: int
    mask: int
    value: str | None


class _LinearizationSearch:
    """A depth-first search over the next operation to take effect. No state is visited twice."""

    def __init__(self, ordered: Sequence[Operation]) -> None:
        self._ordered = ordered
        self._certain = sum(operation.result is OperationResult.OK for operation in ordered)
        self._path: list[Operation] = []
        self._best: list[Operation] = []
        self._best_stuck: list[Operation] = []

    def run(self, initial: str | None) -> LinearizabilityViolation | None:
        """Search for a valid order of all successful operations. Return None if one exists, otherwise the violation."""
        start = _SearchState(0, 0, initial)
        tried = {start}
        stack = [(self._list_transitions(start), 0)]
        steps = done = 0
        while done < self._certain:
            steps += 1
            if steps > SEARCH_STEPS_MAX:
                raise SearchLimitExceeded(
                    f"the search exceeded {SEARCH_STEPS_MAX} steps for {len(self._ordered)} operations on "
                    f"register {self._ordered[0].register}"
                )
            choices, _ = stack[-1]
            if not choices:
                # Dead end: backtrack.
                stack.pop()
                if not stack:
                    return LinearizabilityViolation(
                        self._ordered[0].register, tuple(self._best_stuck), tuple(self._best)
                    )
                done -= self._path.pop().result is OperationResult.OK
                continue
            index, following = choices.pop()
            if following in tried:
                continue
            tried.add(following)
            self._path.append(self._ordered[index])
            done += self._ordered[index].result is OperationResult.OK
            stack.append((self._list_transitions(following), index))
        return None

    def _list_transitions(self, state: _SearchState) -> list[tuple[int, _SearchState]]:
        """Return the possible next operations with their resulting states, best choice last.

        A read that matches the current value is returned as the only choice, since it changes nothing.
        """
        candidates = self._list_candidate_operations(state)
        fitting: list[tuple[int, _SearchState]] = []
        for index in candidates:
            operation = self._ordered[index]
            if operation.kind is OperationKind.READ:
                if operation.value == state.value:
                    return [(index, _advance_state(state, index, state.value))]
            elif operation.kind is OperationKind.WRITE or operation.expected == state.value:
                fitting.append((index, _advance_state(state, index, operation.value)))
        if not fitting and len(self._path) >= len(self._best):
            self._best, self._best_stuck = list(self._path), [self._ordered[index] for index in candidates]
        fitting.sort(key=lambda choice: -self._ordered[choice[0]].end)
        return fitting

    def _list_candidate_operations(self, state: _SearchState) -> list[int]:
        """Return the indexes of the operations that may take effect next. These are the remaining operations that
        started before the earliest end time of any remaining operation.
        """
        candidates: list[int] = []
        first_end = inf
        mask = state.mask
        for index in range(state.low, len(self._ordered)):
            operation = self._ordered[index]
            if operation.start > first_end:
                break
            if not mask & 1:
                candidates.append(index)
                first_end = min(first_end, operation.end)
            mask >>= 1
        return [index for index in candidates if self._ordered[index].start <= first_end]


def _advance_state(state: _SearchState, index: int, value: str | None) -> _SearchState:
    # Shift out the leading run of applied operations, so that equal states compare equal.
    low, mask = state.low, state.mask | 1 << (index - state.low)
    while mask & 1:
        low, mask = low + 1, mask >> 1
    return _SearchState(low, mask, value)
