"""Decides which nodes have the sources of bind mounts, from what the nodes have reported. Pure.

A path is present, missing or unknown on a node. Only a node's own answer makes it missing.
The scheduler avoids the nodes on which a required path is missing, so no spec has to name a node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from attrs import evolve

from swarm.model.changes import Transaction, Update
from swarm.model.features import Feature
from swarm.model.host_paths import list_preferred_paths, list_required_paths
from swarm.model.host_privileges import BINDS
from swarm.model.ids import Instant, NodeId, ServiceId
from swarm.model.objects import Node
from swarm.model.reports.host_checks import CHECKED_PATHS_MAX, PathFacts, PathLocation
from swarm.model.specs import ServiceSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.users import User, UserRole

RECENT_FAILURE_S = 10.0
"""Seconds for which a task that could not start is a reason to check its paths again."""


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
        has_no_containers = node.id in facts and not may_have_engine(view, node)
        for path in present:
            if path in found:
                present[path].append(name)
            elif path not in missing and not has_no_containers:
                unknown[path].append(name)
    return tuple([PathLocation(path, tuple(sorted(present[path])), tuple(sorted(unknown[path]))) for path in paths])


def may_have_engine(view: StoreView, node: Node) -> bool:
    """Return whether a node has an engine, or has run containers on one that is stopped now."""
    specs = filter(None, map(view.spec_of, view.tasks_of_node(node.id)))
    return "docker" in node.description.executors or any(spec.task.runtime_kind == "docker" for spec in specs)


def list_tracked_nodes(view: StoreView) -> list[Node]:
    """Return the nodes that run containers and can be asked for their paths."""
    return [node for node in view.nodes() if can_check_host(node) and "docker" in node.description.executors]


def list_checked_paths(specs: Iterable[ServiceSpec]) -> list[str]:
    """Return the paths that affect where these services' tasks are placed, sorted."""
    return sorted({path for spec in specs for path in (*list_required_paths(spec), *list_preferred_paths(spec))})


def list_recorded_paths(view: StoreView) -> set[str]:
    """Return the paths that any node has a record of."""
    return {path for node in view.nodes() for path in (*node.present_paths, *node.missing_paths)}


def has_stuck_task(view: StoreView, service_id: ServiceId, now: Instant) -> bool:
    """Return whether a task of the service has no suitable node, or has just failed before its program ran."""
    for task in view.tasks_of_service(service_id):
        status = task.status
        if task.is_live and status.state <= TaskState.PENDING and status.error:
            return True
        has_failed = status.state in (TaskState.FAILED, TaskState.REJECTED) and not status.running_at
        if has_failed and now - status.applied_at < RECENT_FAILURE_S:
            return True
    return False


def record_path_facts(
    view: StoreView, facts: Mapping[NodeId, PathFacts], specs: Collection[ServiceSpec]
) -> list[Transaction]:
    """Return the updates that store the nodes' replies about the paths of `specs`."""
    if not facts or not view.versions.supports(Feature.HOST_CHECKS):
        return []
    return [(Update(node),) for node in apply_path_facts(view, facts, specs)]


def list_outdated_nodes(
    view: StoreView, facts: Mapping[NodeId, PathFacts], specs: Collection[ServiceSpec]
) -> set[NodeId]:
    """Return the nodes whose records differ from their replies."""
    return {node.id for node in apply_path_facts(view, facts, specs)}


def apply_path_facts(
    view: StoreView, facts: Mapping[NodeId, PathFacts], specs: Collection[ServiceSpec]
) -> Iterator[Node]:
    """Yield the nodes that the replies change. A present path is stored only if it attracts tasks, so that the usual
    mounts, such as /etc/localtime, cause no writes.
    """
    preferred = {path for spec in specs for path in list_preferred_paths(spec)}
    for id in sorted(facts):
        node, reply = view.node(id), facts[id]
        if node is None:
            continue
        missing = sorted({*node.missing_paths, *reply.missing}.difference(reply.present))
        present = sorted({*node.present_paths, *preferred.intersection(reply.present)}.difference(reply.missing))
        updated = evolve(
            node, present_paths=tuple(present[:CHECKED_PATHS_MAX]), missing_paths=tuple(missing[:CHECKED_PATHS_MAX])
        )
        if updated != node:
            yield updated


def drop_unconfirmed_paths(
    view: StoreView, facts: Mapping[NodeId, PathFacts], asked: Collection[str]
) -> list[Transaction]:
    """Return the updates that make the paths `asked` unknown on each ready node that has not reported them as missing
    again. Its checks may hang on another path, and an old answer must not keep a task down.
    """
    updates: list[Transaction] = []
    for node in view.nodes() if asked else ():
        confirmed = facts.get(node.id, PathFacts()).missing
        missing = tuple([path for path in node.missing_paths if path not in asked or path in confirmed])
        if node.status.state is NodeState.READY and missing != node.missing_paths:
            updates.append((Update(evolve(node, missing_paths=missing)),))
    return updates


def drop_path_records(view: StoreView, paths: Collection[str]) -> list[Transaction]:
    """Return the updates that remove these paths from all nodes' records."""
    updates: list[Transaction] = []
    for node in view.nodes() if paths else ():
        present = tuple([path for path in node.present_paths if path not in paths])
        missing = tuple([path for path in node.missing_paths if path not in paths])
        if (present, missing) != (node.present_paths, node.missing_paths):
            updates.append((Update(evolve(node, present_paths=present, missing_paths=missing)),))
    return updates
