"""Counts the nodes that have GPUs of each vendor, so that placement need not search all nodes."""

from __future__ import annotations

from collections import Counter

from swarm.model.gpus import VENDORS, list_node_vendors
from swarm.model.objects import Node


class GpuVendorTable:
    """The GPU vendors in the cluster. The store updates the table whenever a node changes."""

    __slots__ = ("_nodes",)

    def __init__(self) -> None:
        self._nodes: Counter[str] = Counter()

    @property
    def default_vendor(self) -> str:
        """The vendor for requests that name none: the preferred one among all nodes, or empty if no node has a GPU.

        Nodes that are down, drained or full count too. Otherwise an outage would move a CUDA task to Intel graphics.
        """
        return next((vendor for vendor in VENDORS if self._nodes[vendor]), "")

    def put_node(self, before: Node | None, after: Node | None) -> None:
        """Apply the creation, update or removal of a node."""
        if before is not None and after is not None and before.description is after.description:
            return
        for node, step in ((before, -1), (after, 1)):
            if node is not None and (node.description.gpu_vendors or node.description.resources.generic):
                for vendor in list_node_vendors(node.description):
                    self._nodes[vendor] += step
