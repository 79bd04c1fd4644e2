"""Tracks the desired and actual contents of this node's nftables maps, and plans the operation that reconciles them."""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from functools import partial

from swarm.model.ids import NodeNumber
from swarm.plan.published_ports.elements import NftElement, NftMapContent, merge_elements
from swarm.plan.published_ports.stale_flows import FlowTarget, find_stale_flow_targets
from swarm.ports.published_ports.data_plane import DataPlane, MeshOwnedByOtherNode, MeshTopology
from swarm.runtime.reconciler import Operation

PEER_ELEMENTS_OWNER_KEY = "nodes"
"""The owner key of the map elements that describe other nodes."""
HIDDEN_ELEMENTS_OWNER_KEY = "routes"
"""The owner key of the map elements that all hidden ports share."""


class MeshNftState:
    """The desired and applied nftables state of `data_plane`. Each element has an owner: a published port,
    `PEER_ELEMENTS_OWNER_KEY`, or another subsystem.
    """

    def __init__(self, data_plane: DataPlane) -> None:
        self._plane = data_plane
        self.wanted: dict[str, NftMapContent] = {}
        """The desired elements by owner, omitting owners that have none. Read-only; use `set_desired` to change it."""
        self._changed: dict[str, None] = {}
        """The owners whose elements have changed since the last operation."""
        self._applied: dict[str, NftMapContent] | None = None
        """The applied nftables elements, keyed by owner. None while the kernel's state is unknown, as it is at startup
        and after a failure.
        """
        self.place: MeshTopology | None = None
        """The topology for which the device and routes were created, or None if they do not exist."""
        self.gone: set[NodeNumber] = set()
        """The nodes that were removed from the cluster since the last operation."""

    @property
    def is_in_use(self) -> bool:
        """True if a port is published on the mesh or another subsystem needs map elements."""
        return bool(self.wanted.keys() - {PEER_ELEMENTS_OWNER_KEY})

    @property
    def is_state_known(self) -> bool:
        """True if the last operation succeeded or is still running."""
        return self._applied is not None

    def has_applied(self, owner: str, element: NftElement) -> bool:
        """Return True if `element` of `owner` is in the applied state, which includes the changes of an operation that
        is still running. Return False if that state is unknown, as it is after a failure.
        """
        return self._applied is not None and element in self._applied.get(owner, ())

    def set_desired(self, owner: str, content: NftMapContent) -> None:
        """Replace the desired elements of an owner."""
        if content != self.wanted.get(owner, {}):
            self.wanted[owner] = content
            self._changed[owner] = None
            if not content:
                del self.wanted[owner]

    def invalidate(self) -> None:
        """Mark the kernel's state as unknown, so that the next operation rebuilds the tables."""
        self._applied = None

    def plan_operation(self, topology: MeshTopology | None) -> Operation[bool] | None:
        """Return the operation that brings the tables to the desired state for `topology`, or None if they are up to date.

        If `topology` is None, the operation removes everything. The operation returns False if another node of this
        cluster on the same host owns the tables, and may raise `LinkError`.
        """
        before, after, has_moved = None, merge_elements(self.wanted, self._changed), topology != self.place
        if topology is None:
            if self._applied == {}:
                return None
            after = {}
        elif self.place is None or self._applied is None or topology.port != self.place.port:
            # Rebuild from scratch: there are no tables yet, their state is unknown, or the VXLAN port has changed.
            after = merge_elements(self.wanted, self.wanted)
        elif self._changed or has_moved:
            before = merge_elements(self._applied, self._changed)
        else:
            return None
        # Record the new state before the operation runs. If it fails, the actor calls `invalidate`.
        self.place, self._applied = topology, dict(self.wanted) if topology is not None else {}
        targets = (
            find_stale_flow_targets(topology.me, before or {}, after, self.gone) if topology is not None else set()
        )
        self._changed.clear()
        self.gone.clear()
        return partial(self._apply_changes, topology, has_moved, before, after, targets)

    async def _apply_changes(
        self,
        topology: MeshTopology | None,
        has_new_topology: bool,
        old_elements: NftMapContent | None,
        new_elements: NftMapContent,
        stale_flow_targets: AbstractSet[FlowTarget],
    ) -> bool:
        try:
            if topology is None:
                await self._plane.tear_down()
            elif old_elements is None:
                await self._plane.set_up(topology, new_elements)
            else:
                if has_new_topology:
                    await self._plane.update_topology(topology)
                if old_elements != new_elements:
                    await self._plane.update_elements(old_elements, new_elements)
            if stale_flow_targets:
                await self._plane.delete_flows(stale_flow_targets)
        except MeshOwnedByOtherNode:
            if topology is None or not topology.may_have_colocated_nodes:
                raise
            return False
        return True
