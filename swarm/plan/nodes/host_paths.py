"""Decides which nodes have the sources of bind mounts, from what the nodes have reported. Pure.

A path is present, missing or unknown on a node. Only a node's own answer makes it missing.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from swarm.model.features import Feature
from swarm.model.host_privileges import BINDS
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.reports.host_checks import PathFacts, PathLocation
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.users import User, UserRole


def may_bind(user: User) -> bool:
    """Return whether a user may create bind mounts, and so may know which files the nodes have."""
    return user.access is UserRole.ADMIN or (user.access is UserRole.DEPLOYER and user.has_power)


def can_check_host(node: Node) -> bool:
    """Return whether a node is connected and understands requests to check its host."""
    return node.status.state is NodeState.READY and node.description.version >= Feature.HOST_CHECKS


def list_binding_nodes(view: StoreView) -> list[Node]:
    """Return the nodes that do not refuse bind mounts."""
    return [node for node in view.nodes() if BINDS not in (*node.spec.refuses, *node.description.refuses)]


def locate_paths(view: StoreView, paths: Sequence[str], facts: Mapping[NodeId, PathFacts]) -> tuple[PathLocation, ...]:
    """Return the location of each path. `facts` has the replies of the nodes that responded."""
    present: dict[str, list[str]] = {path: [] for path in paths}
    unknown: dict[str, list[str]] = {path: [] for path in paths}
    for node in list_binding_nodes(view):
        name, reply = format_node_name(view, node.id), facts.get(node.id, PathFacts())
        found, missing = set(reply.present), set(reply.missing)
        has_no_containers = node.id in facts and not _may_have_engine(view, node)
        for path in present:
            if path in found:
                present[path].append(name)
            elif path not in missing and not has_no_containers:
                unknown[path].append(name)
    return tuple([PathLocation(path, tuple(sorted(present[path])), tuple(sorted(unknown[path]))) for path in paths])


def _may_have_engine(view: StoreView, node: Node) -> bool:
    """Return whether a node has an engine, or has run containers on one that is stopped now."""
    specs = filter(None, map(view.spec_of, view.tasks_of_node(node.id)))
    return "docker" in node.description.executors or any(spec.task.runtime_kind == "docker" for spec in specs)
