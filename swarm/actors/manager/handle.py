"""What the actor `node` and the manager scope know of each other.

It is a module of its own so that a worker need not load a manager's code.
"""

from __future__ import annotations

from collections.abc import Callable

import trio
from attrs import define, field

from swarm.actors.context import ManagerContext
from swarm.actors.raft.messages import Leadership


@define
class ManagerLife:
    """One run of the manager scope: how others end it, and what it reports."""

    waiting: Callable[[str], None] = field(default=lambda text: None)
    """Called with what the manager waits for."""
    say: Callable[[str], None] = field(default=lambda text: None)
    """Called with a text that an operator must read."""
    end: trio.Event = field(factory=trio.Event)
    """Set to close the scope in order."""
    removed: Callable[[], None] = field(default=lambda: None)
    """Called once when the other members have removed this one."""
    locked: Callable[[], None] = field(default=lambda: None)
    """Called when the disk has a new lock, so that the node gets a new certificate."""
    moved: bool = False
    """The scope was closed because the machine's address has changed. It is opened again."""
    has_unrecorded_force: bool = False
    """This run has forced a new cluster, and the audit log has no record of that yet."""
    note: str = ""
    """What an operator should know of this run, in words."""
    context: ManagerContext | None = None
    leadership: Leadership | None = None
    ready: trio.Event = field(factory=trio.Event)
    """Set when this manager knows a leader."""

    def move(self) -> None:
        """Close the scope, to start again as the same member."""
        self.moved = True
        self.end.set()
