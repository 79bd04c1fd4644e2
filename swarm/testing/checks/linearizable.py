"""Checks whether a recorded history of registers is linearizable, and reports the operation that no order explains.

In a linearizable history, each operation takes effect at one moment between its start and its end, and every read
returns the value last written. The search is that of Wing and Gong, with Lowe's memory of visited states. Registers are
checked one by one, since linearizability is local (Herlihy and Wing 1990, theorem 1). An operation of unknown outcome
may take effect at any time after its start, or never. Pure; uses neither trio nor files.

Histories are JSON lines: `Operation.to_line`, `Operation.from_line`.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from enum import StrEnum
from math import inf

from attrs import asdict, evolve, frozen

STEPS_MAX = 2_000_000
"""Most steps of the search in one register, about ten seconds.

A history with distinct values needs a few per operation.
"""


class OperationKind(StrEnum):
    WRITE = "write"
    READ = "read"
    SWAP = "swap"
    """Compare and set: writes `value` if the register holds `expected`."""


Kind = OperationKind
"""The released name."""


class Result(StrEnum):
    """The client's knowledge of the outcome."""

    OK = "ok"
    FAIL = "fail"
    """The operation did not take effect, and never will."""
    UNKNOWN = "unknown"
    """The answer was lost. The operation may have taken effect, may still do so, or never will."""


@frozen
class Operation:
    """One client's call. Times are in seconds of one clock; `end` is when the answer arrived."""

    client: str
    register: str
    kind: OperationKind
    value: str | None
    """The value written or read. None stands for a register that was never written."""
    start: float
    end: float
    result: Result = Result.OK
    expected: str | None = None
    """The value that a swap replaces."""

    def to_line(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def from_line(cls, line: str) -> Operation:
        """The operation in a line from `to_line`."""
        fields = json.loads(line)
        return cls(**{**fields, "kind": OperationKind(fields["kind"]), "result": Result(fields["result"])})

    def __str__(self) -> str:
        what = f"{self.expected!r} -> {self.value!r}" if self.kind is OperationKind.SWAP else repr(self.value)
        return f"{self.client} {self.kind} {self.register} {what} {self.start:.3f}..{self.end:.3f} {self.result}"


@frozen
class Violation:
    """A register whose history no order explains."""

    register: str
    stuck: tuple[Operation, ...]
    """The operations of which one would have to come next after the longest explanation."""
    explained: tuple[Operation, ...]
    """The longest explanation, in order of effect. Its last operations show the register's value."""

    def __str__(self) -> str:
        before = "\n".join(f"    {operation}" for operation in self.explained[-5:])
        stuck = "\n".join(f"    {operation}" for operation in self.stuck)
        return (
            f"register {self.register} is not linearizable\n  after {len(self.explained)} operations, the last being\n"
            f"{before}\n  none of these can be next\n{stuck}"
        )


class TooHard(Exception):
    """The search took too long: too many operations at once, or too many with the same value and unknown outcome."""


def check(history: Iterable[Operation], initial: str | None = None) -> Violation | None:
    """The first violation by name of register; None when the history is linearizable. Raises `TooHard`."""
    registers: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        if operation.result is not Result.FAIL:
            registers[operation.register].append(operation)
    for register in sorted(registers):
        found = _check_register(registers[register], initial)
        if found is not None:
            return found
    return None


# --- operations of unknown outcome ---------------------------------------------------------------------------------
def _settle(operations: Sequence[Operation], initial: str | None) -> list[Operation]:
    """The operations for the search, with unknown outcomes decided where the values allow it.

    Reads of unknown outcome are dropped. If only one operation can have written a value, there are two cases. If a
    certain operation saw the value, the write took effect before that operation's end. If none did, the write can be
    left out.
    """
    known = [operation for operation in operations if operation.result is Result.OK]
    unknown = [item for item in operations if item.result is Result.UNKNOWN and item.kind is not OperationKind.READ]
    writers = Counter(operation.value for operation in operations if operation.kind is not OperationKind.READ)
    writers[initial] += 1
    seen: dict[str | None, float] = {}
    for operation in known:
        _see(seen, operation)
    while True:
        open_ones: list[Operation] = []
        for operation in unknown:
            if writers[operation.value] == 1 and operation.value in seen:
                settled = evolve(operation, end=max(seen[operation.value], operation.start), result=Result.OK)
                _see(seen, settled)
                known.append(settled)
            else:
                open_ones.append(operation)
        if len(open_ones) == len(unknown):
            break
        unknown = open_ones
    wanted = {item.value for item in unknown if writers[item.value] > 1}
    if not wanted:
        return known
    # Several operations may have written these values, so they stay undecided.
    return known + [evolve(operation, end=inf) for operation in unknown]


def _see(seen: dict[str | None, float], operation: Operation) -> None:
    if operation.kind is not OperationKind.WRITE:
        value = operation.value if operation.kind is OperationKind.READ else operation.expected
        seen[value] = min(seen.get(value, inf), operation.end)


# --- the search ----------------------------------------------------------------------------------------------------
def _check_register(operations: Sequence[Operation], initial: str | None) -> Violation | None:
    ordered = sorted(_settle(operations, initial), key=lambda item: (item.start, item.end))
    return _Search(ordered).run(initial)


@frozen
class _Place:
    """The progress of an explanation: which operations took effect, and the register's value.

    All operations before `low` did, and later ones as in `mask` (bit 0 is `low`).
    """

    low: int
    mask: int
    value: str | None


class _Search:
    """A depth-first search over the next operation to take effect. No state is visited twice."""

    def __init__(self, ordered: Sequence[Operation]) -> None:
        self._ordered = ordered
        self._certain = sum(operation.result is Result.OK for operation in ordered)
        self._path: list[Operation] = []
        self._best: list[Operation] = []
        self._best_stuck: list[Operation] = []

    def run(self, initial: str | None) -> Violation | None:
        """Search for an order of all certain operations. None if there is one."""
        place = _Place(0, 0, initial)
        tried = {place}
        stack = [(self._choices(place), 0)]
        steps = done = 0
        while done < self._certain:
            steps += 1
            if steps > STEPS_MAX:
                raise TooHard(f"{len(self._ordered)} operations on {self._ordered[0].register}: {STEPS_MAX} steps")
            choices, _ = stack[-1]
            if not choices:
                stack.pop()
                if not stack:
                    return Violation(self._ordered[0].register, tuple(self._best_stuck), tuple(self._best))
                done -= self._path.pop().result is Result.OK
                continue
            at, following = choices.pop()
            if following in tried:
                continue
            tried.add(following)
            self._path.append(self._ordered[at])
            done += self._ordered[at].result is Result.OK
            stack.append((self._choices(following), at))
        return None

    def _choices(self, place: _Place) -> list[tuple[int, _Place]]:
        """The possible next operations, best choice last.

        A read that fits now is the only choice, since it changes nothing.
        """
        candidates = self._candidates(place)
        fitting: list[tuple[int, _Place]] = []
        for at in candidates:
            operation = self._ordered[at]
            if operation.kind is OperationKind.READ:
                if operation.value == place.value:
                    return [(at, _taken(place, at, place.value))]
            elif operation.kind is OperationKind.WRITE or operation.expected == place.value:
                fitting.append((at, _taken(place, at, operation.value)))
        if not fitting and len(self._path) >= len(self._best):
            self._best, self._best_stuck = list(self._path), [self._ordered[at] for at in candidates]
        fitting.sort(key=lambda choice: -self._ordered[choice[0]].end)
        return fitting

    def _candidates(self, place: _Place) -> list[int]:
        """Operations that began before any of the remaining ones ended."""
        found: list[int] = []
        first_end = inf
        mask = place.mask
        for at in range(place.low, len(self._ordered)):
            operation = self._ordered[at]
            if operation.start > first_end:
                break
            if not mask & 1:
                found.append(at)
                first_end = min(first_end, operation.end)
            mask >>= 1
        return [at for at in found if self._ordered[at].start <= first_end]


def _taken(place: _Place, at: int, value: str | None) -> _Place:
    low, mask = place.low, place.mask | 1 << (at - place.low)
    while mask & 1:
        low, mask = low + 1, mask >> 1
    return _Place(low, mask, value)
