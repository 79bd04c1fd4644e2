"""Formats a node's display name without a store view, so that the store's own tables can use it. See `node_names.py`."""

from __future__ import annotations

from swarm.model.ids import NodeId

ID_PREFIX_LENGTH = 8
NODE_NAME_SEPARATOR = "/"
"""The separator between hostname and ID prefix. It cannot occur in a hostname, and needs no quoting in a shell."""


def format_node_display_name(id: NodeId, hostname: str, is_shared: bool) -> str:
    """Return a node's display name. `is_shared` is True if another node has the same hostname."""
    return f"{hostname}{NODE_NAME_SEPARATOR}{id[:ID_PREFIX_LENGTH]}" if hostname and is_shared else hostname or id
