"""What this node's packet tables should hold and what they do hold, and the operation that leads from one to the other."""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from functools import partial

from swarm.model.ids import NodeNumber
from swarm.plan.published_ports.elements import Content, merged
from swarm.plan.published_ports.stale_flows import Target, forgotten_targets
from swarm.ports.published_ports.data_plane import DataPlane, MeshPlace, ServedByAnother
from swarm.runtime.reconciler import Operation

NODES = "nodes"
"""The owner of the elements for other nodes."""


class Tables:
    """The tables of `plane`. Their content has owners: published ports, `NODES`, and other subsystems."""

    def __init__(self, plane: DataPlane) -> None:
        self._plane = plane
        self.wanted: dict[str, Content] = {}
        """By owner. Never empty ones. Only for reading; call `want`."""
        self._changed: dict[str, None] = {}
        """Owners whose content has changed since the last operation."""
        self._present: dict[str, Content] | None = None
        """By owner. None while it is unknown: at the start and after a failure."""
        self.place: MeshPlace | None = None
        """The place that the device and the routes were made for. None when there are none."""
        self.gone: set[NodeNumber] = set()
        """Nodes that were removed from the cluster since the last operation."""

    @property
    def are_used(self) -> bool:
        """Whether a port is published on every node, or another subsystem wants content."""
        return bool(self.wanted.keys() - {NODES})

    @property
    def are_known(self) -> bool:
        """Whether the last operation has succeeded, or is running."""
        return self._present is not None

    def want(self, owner: str, content: Content) -> None:
        """Replace the content that an owner wants."""
        if content != self.wanted.get(owner, {}):
            self.wanted[owner] = content
            self._changed[owner] = None
            if not content:
                del self.wanted[owner]

    def lost(self) -> None:
        """The tables may hold anything, so make them again."""
        self._present = None

    def operation(self, place: MeshPlace | None) -> Operation[bool] | None:
        """What brings the tables to the wanted content at this place; None if they have it. Without a place, the machine
        keeps nothing of them.

        The operation returns False if another node of this cluster and machine has the tables. It raises `LinkError`.
        """
        before, after, has_moved = None, merged(self.wanted, self._changed), place != self.place
        if place is None:
            if self._present == {}:
                return None
            after = {}
        elif self.place is None or self._present is None or place.port != self.place.port:
            after = merged(self.wanted, self.wanted)
        elif self._changed or has_moved:
            before = merged(self._present, self._changed)
        else:
            return None
        self.place, self._present = place, dict(self.wanted) if place is not None else {}
        targets = forgotten_targets(place.me, before or {}, after, self.gone) if place is not None else set()
        self._changed.clear()
        self.gone.clear()
        return partial(self._change, place, has_moved, before, after, targets)

    async def _change(
        self,
        place: MeshPlace | None,
        has_moved: bool,
        before: Content | None,
        after: Content,
        targets: AbstractSet[Target],
    ) -> bool:
        try:
            if place is None:
                await self._plane.end()
            elif before is None:
                await self._plane.begin(place, after)
            else:
                if has_moved:
                    await self._plane.move(place)
                if before != after:
                    await self._plane.change(before, after)
            if targets:
                await self._plane.forget(targets)
        except ServedByAnother:
            if place is None or not place.may_share_machine:
                raise
            return False
        return True
