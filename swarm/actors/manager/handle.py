"""Defines the interface between the `node` actor and the manager scope.

This is a separate module so that a worker does not have to import the manager's code.
"""

from __future__ import annotations

from collections.abc import Callable

import trio
from attrs import define, field

from swarm.actors.context import ManagerContext
from swarm.actors.raft.messages import Leadership
from swarm.model.ids import NodeId


@define
class ManagerHandle:
    """A handle to one run of the manager scope. The node uses it to stop the manager, and the manager uses it to report
    its state.
    """

    waiting: Callable[[str], None] = field(default=lambda text: None)
    """A callback that receives a description of what the manager is waiting for."""
    say: Callable[[str], None] = field(default=lambda text: None)
    """A callback that receives a message that the operator must read."""
    end: trio.Event = field(factory=trio.Event)
    """An event that is set to shut the scope down gracefully."""
    removed: Callable[[], None] = field(default=lambda: None)
    """A callback that is called once when this manager has been removed from the Raft cluster by the other members."""
    locked: Callable[[], None] = field(default=lambda: None)
    """A callback that is called when the disk is locked with a new key, so that the node gets a new certificate."""
    moved: bool = False
    """Whether the manager scope was closed because the host's address changed. If so, the scope is reopened."""
    has_unrecorded_force: bool = False
    """Whether this manager was started with `--force-new-cluster` and that fact has not been written to the audit log yet."""
    note: str = ""
    """A note for the operator about the status of this manager since its last start."""
    abandoned_ids: tuple[NodeId, ...] = ()
    """The managers that `--force-new-cluster` has left out, if `note` is about them."""
    context: ManagerContext | None = None
    leadership: Leadership | None = None
    ready: trio.Event = field(factory=trio.Event)
    """An event that is set once this manager knows which member is the leader."""

    def get_current_note(self) -> str:
        """Return `note`, unless it is about abandoned managers that have all been removed since."""
        if (
            self.abandoned_ids
            and self.context is not None
            and not any(map(self.context.view().node, self.abandoned_ids))
        ):
            return ""
        return self.note

    def restart_for_new_address(self) -> None:
        """Close the scope so that it restarts as the same Raft member at a new address."""
        self.moved = True
        self.end.set()
