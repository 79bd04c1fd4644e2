"""The stored object of a volume of the nodes' own engines: where its data are, and where they move."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.copies import NO_COPIES, Copies
from swarm.model.ids import NEVER, Instant, NodeId, Version
from swarm.model.states import MoveStep
from swarm.model.union_tags import union_tag


@frozen(weakref_slot=False)
class Home:
    """A node that has a volume's data."""

    node_id: NodeId
    hostname: str = ""
    """For people: the node may have left the cluster."""
    is_given_up: bool = False
    """Whether the node was removed by force, or is off, as an operator says."""


@frozen(weakref_slot=False)
class Move:
    """The move of a volume's data to another node."""

    source: NodeId
    target: NodeId
    ticket: str = field(repr=False)
    """What the target shows the source to get the data. Only these two nodes know it."""
    step: MoveStep = MoveStep.COPYING
    started_at: Instant = NEVER
    error: str = ""
    """Why it does not go on at present."""
    is_drain: bool = False
    """It began since the source was drained, and ends if that is over before the tasks have stopped."""
    is_whole: bool = False
    """The target has the last changes, and waits for those of volumes that are used together with this one."""


@union_tag("Volume")
@frozen(weakref_slot=False)
class Volume:
    """A named volume of the nodes' own engines, and where its data are. Its store key is its name.

    The planner `volumes` makes it once a task has written there. Tasks that name it go to its homes.
    """

    name: str
    homes: tuple[Home, ...] = ()
    """In the order in which they got it. More than one if several tasks of a service use it on different nodes."""
    created_at: Instant = NEVER
    version: Version = Version(0)
    move: Move | None = None
    copies: Copies = NO_COPIES

    @property
    def id(self) -> str:
        return self.name

    @property
    def nodes(self) -> list[NodeId]:
        """The ids of its homes."""
        return [home.node_id for home in self.homes]
