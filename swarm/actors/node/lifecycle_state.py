"""The facts that the actor `node` sets and `run_node` follows."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto

import trio
from attrs import define, field

from swarm.ca.identity import PeerRole


class End(Enum):
    """Why the node ends."""

    STOPPED = auto()
    LEFT = auto()
    ALONE = auto()
    """To start again as the only manager of a new cluster, with this one's state."""


@define
class Facts:
    """The facts that decide whether the manager scope is open. Changes wake those that wait in `until`."""

    role: PeerRole
    removed: bool = False
    """Raft has removed this member since the scope was opened."""
    is_worker: bool = False
    """The managers listed this node as a worker when it last registered."""
    is_copy: bool = False
    """Another machine runs as this node."""
    end: End | None = None
    _changed: trio.Event = field(factory=trio.Event)

    def set(self, **facts: object) -> None:
        """Change facts, and wake those that wait."""
        for name, value in facts.items():
            setattr(self, name, value)
        self._changed.set()
        self._changed = trio.Event()

    async def until(self, holds: Callable[[Facts], bool]) -> None:
        """Wait until the condition holds."""
        while not holds(self):
            await self._changed.wait()
