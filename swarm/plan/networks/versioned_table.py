"""Lines that many nodes have to know, in the order of their last change. Pure.

Each session keeps only the version that its node has received. So a change costs one line and a mark for each node, a
slow node only costs one number, and nodes with the same version share one message.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from attrs import define, field

L = TypeVar("L")
"""The type of a line's value."""
M = TypeVar("M")
"""The type of the messages."""

NODES_AT_ONCE = 50
"""Up to this many nodes get each change of their networks at once. With more, changes gather for `NODE_SHARE_S` per
node."""
NODE_SHARE_S = 0.001
"""Sending to one node, or hearing from it, costs a tenth of this. So neither takes more than a tenth of a core."""
GONE_MAX = 1000
"""Removed lines that are remembered for nodes that still know them.

When there are twice as many, the oldest are dropped.
"""


def gathering_s(nodes: int) -> float:
    """The time over which the leader spreads the messages to or from that many nodes."""
    return max(0, nodes - NODES_AT_ONCE) * NODE_SHARE_S


@define(eq=False)
class Line(Generic[L]):
    """One line. `value` is None once it is removed."""

    value: L | None
    shares: int
    """Number of objects in the store that it follows from."""
    version: int


@define(eq=False)
class Roll(Generic[L, M]):
    """Lines by id."""

    version: int
    complete_since: int
    """Nodes with an older version than this must receive all lines."""
    lines: dict[str, Line[L]] = field(factory=dict)
    gone: int = 0
    _made: dict[int | None, M] = field(factory=dict)
    """Messages of the present version, by the version that their receivers already have."""

    @property
    def is_empty(self) -> bool:
        """Whether all lines are removed."""
        return self.gone == len(self.lines)

    def add(self, id: str, value: L, version: int) -> L:
        """Add a share of a line, and return the value object that all shares use. `version` is used if the line is new
        or different."""
        line = self.lines.get(id)
        if line is None or line.value != value:
            if line is None:
                line = Line(value, 0, version)
            elif line.value is None:
                self.gone -= 1
            line.value = value
            self._touch(id, line, version)
        line.shares += 1
        assert line.value is not None, "it was just set"
        return line.value

    def drop(self, id: str, version: int) -> L | None:
        """Remove a share. Returns the line's value if that was the last one."""
        line = self.lines[id]
        line.shares -= 1
        if line.shares:
            return None
        value, line.value = line.value, None
        self._touch(id, line, version)
        self.gone += 1
        if self.gone > 2 * GONE_MAX:
            self._forget_gone()
        return value

    def _touch(self, id: str, line: Line[L], version: int) -> None:
        self.version = line.version = version
        self._made.clear()
        self.lines.pop(id, None)
        self.lines[id] = line

    def _forget_gone(self) -> None:
        for id in [id for id, line in self.lines.items() if line.value is None][: self.gone - GONE_MAX]:
            self.complete_since = self.lines.pop(id).version
            self.gone -= 1

    def tell_all_again(self, version: int) -> None:
        """Every node must receive all lines."""
        self.version = self.complete_since = version
        self._made.clear()

    def news(self, sent: int | None, make: Callable[[list[L], tuple[str, ...]], M]) -> M:
        """The message with what has changed since version `sent`, or with all lines for None.

        `make` gets the lines and the ids of removed ones, unless the message exists already.
        """
        found = self._made.get(sent)
        if found is None:
            found = self._made[sent] = make(*self._since(sent))
        return found

    def _since(self, sent: int | None) -> tuple[list[L], tuple[str, ...]]:
        ids: list[str] = []
        for id in reversed(self.lines):
            if sent is not None and self.lines[id].version <= sent:
                break
            ids.append(id)
        ids.reverse()
        values = [self.lines[id].value for id in ids]
        gone = () if sent is None else tuple([id for id in ids if self.lines[id].value is None])
        return [value for value in values if value is not None], gone
