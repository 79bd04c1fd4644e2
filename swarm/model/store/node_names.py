"""Formats and matches node names as users see and type them: the hostname, plus an ID prefix if it is not unique.

Hosts that were created from the same image often have the same hostname, such as `localhost` or `ubuntu`. All messages
take node names from this module, and all commands accept them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from swarm.model.ids import NodeId, is_id
from swarm.model.objects import Node, Task
from swarm.model.one_off import ONE_OFF_NAME_SUFFIX
from swarm.model.store.display_names import NODE_NAME_SEPARATOR, format_node_display_name

if TYPE_CHECKING:
    from swarm.model.store.view import StoreView


def format_node_name(view: StoreView, id: NodeId) -> str:
    """Return a node's display name, such as `web-3`, or `localhost/1x2mw9qe` if several nodes are called `localhost`.

    If the node no longer exists or has no hostname, return its ID.
    """
    node = view.node(id) if id else None
    hostname = "" if node is None else node.description.hostname
    return format_node_display_name(id, hostname, view.count_nodes_with_hostname(hostname) > 1)


def format_task_name(view: StoreView, task: Task) -> str:
    """Return a task's display name, such as `web.3`, or `agent.w1` if it has no slot. If its spec is gone, return its ID."""
    spec = view.spec_of(task)
    if spec is not None and task.one_off is not None:
        return f"{spec.name}.{ONE_OFF_NAME_SUFFIX}"
    return (
        task.id
        if spec is None
        else f"{spec.name}.{spec.format_task_suffix(task.slot, format_node_name(view, task.node_id))}"
    )


def format_author_name(view: StoreView, author: str) -> str:
    """Return the display name of a change's author: a node name, `anna@w1` for a user on a node, or `@anna` for a
    remote user.
    """
    user, mark, node = author.rpartition("@")
    return f"{user}@{format_node_name(view, NodeId(node))}" if mark and user else format_node_name(view, NodeId(author))


def build_node_names(nodes: Iterable[Node]) -> dict[NodeId, str]:
    """Return the display names of all nodes, for callers that have the complete node list but no store view."""
    hostnames = {node.id: node.description.hostname for node in nodes}
    count = Counter(hostnames.values())
    return {id: format_node_display_name(id, hostname, count[hostname] > 1) for id, hostname in hostnames.items()}


def format_revision_author(names: Mapping[NodeId, str], author: str) -> str:
    """Return the display name of a revision's author. This is the node's name, preceded by the user's name if known, or
    `managers` if a planner created the revision.
    """
    user, mark, node = author.rpartition("@")
    if author and not mark and not is_id(author):
        return "managers"
    return f"{user}{mark}{names.get(NodeId(node)) or node}"


def matches_node_name(id: NodeId, hostname: str, node_name: str) -> bool:
    """Return True if `node_name` refers to this node, by its hostname with or without an ID prefix."""
    name, separator, id_prefix = node_name.rpartition(NODE_NAME_SEPARATOR)
    return node_name == hostname or bool(separator and id_prefix and name == hostname and id.startswith(id_prefix))
