"""Defines a node's lifecycle state. The `node` actor updates this state, and `run_node` reacts to the changes."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto

import trio
from attrs import define, field

from swarm.ca.identity import PeerRole


class ExitReason(Enum):
    """The reason that a node stops running."""

    STOPPED = auto()
    LEFT = auto()
    ALONE = auto()
    """The node restarts with its current state as the only manager of a new cluster."""


@define
class LifecycleState:
    """The state that determines whether the manager scope is open. A change wakes the callers of `wait_until`."""

    role: PeerRole
    removed: bool = False
    """Whether Raft has removed this member since the scope was opened."""
    is_worker: bool = False
    """Whether the managers listed this node as a worker when it last registered."""
    is_copy: bool = False
    """Whether another host is running with this node's identity."""
    end: ExitReason | None = None
    _changed: trio.Event = field(factory=trio.Event)

    def set(self, **facts: object) -> None:
        """Set the given fields and wake all waiters."""
        for name, value in facts.items():
            setattr(self, name, value)
        self._changed.set()
        self._changed = trio.Event()

    async def wait_until(self, predicate: Callable[[LifecycleState], bool]) -> None:
        """Wait until `predicate` returns True for this state."""
        while not predicate(self):
            await self._changed.wait()
