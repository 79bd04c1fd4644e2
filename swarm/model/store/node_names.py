"""The names of nodes as users see and type them: the hostname, with part of the id where several nodes share it.

Machines made from one image often have the same hostname, such as `localhost` or `ubuntu`. All texts take a node's name
from here, and all commands accept it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from swarm.model.ids import NodeId, is_id
from swarm.model.objects import Node, Task

if TYPE_CHECKING:
    from swarm.model.store.view import StoreView

ID_SHOWN = 8
SEPARATOR = "/"
"""Occurs in no hostname, and needs no quoting in a shell."""


def node_name(view: StoreView, id: NodeId) -> str:
    """`web-3`, or `localhost/1x2mw9qe` if several nodes are called `localhost`.

    The id if the node is gone or has no name.
    """
    node = view.node(id) if id else None
    hostname = "" if node is None else node.description.hostname
    return _name(id, hostname, view.count_nodes_called(hostname) > 1)


def task_name(view: StoreView, task: Task) -> str:
    """`web.3`, or `agent.w1` for a task without a slot. The id if its spec is gone."""
    spec = view.spec_of(task)
    return task.id if spec is None else f"{spec.name}.{spec.part(task.slot, node_name(view, task.node_id))}"


def author_name(view: StoreView, author: str) -> str:
    """Who changed something: the name of a node, `anna@w1` for a person at a node, `@anna` for one elsewhere."""
    person, mark, node = author.rpartition("@")
    return f"{person}@{node_name(view, NodeId(node))}" if mark and person else node_name(view, NodeId(author))


def names_of(nodes: Iterable[Node]) -> dict[NodeId, str]:
    """The names of all nodes, for callers that have a complete list of them but no snapshot."""
    hostnames = {node.id: node.description.hostname for node in nodes}
    count = Counter(hostnames.values())
    return {id: _name(id, hostname, count[hostname] > 1) for id, hostname in hostnames.items()}


def author_in(names: Mapping[NodeId, str], author: str) -> str:
    """Who made a revision: the node on which the command was run, with the person before it, or `managers` for a planner's
    change."""
    person, mark, node = author.rpartition("@")
    if author and not mark and not is_id(author):
        return "managers"
    return f"{person}{mark}{names.get(NodeId(node)) or node}"


def _name(id: NodeId, hostname: str, is_shared: bool) -> str:
    return f"{hostname}{SEPARATOR}{id[:ID_SHOWN]}" if hostname and is_shared else hostname or id


def is_called(id: NodeId, hostname: str, who: str) -> bool:
    """Whether `who` means this node: its hostname, with or without the beginning of its id."""
    name, separator, beginning = who.rpartition(SEPARATOR)
    return who == hostname or bool(separator and beginning and name == hostname and id.startswith(beginning))
