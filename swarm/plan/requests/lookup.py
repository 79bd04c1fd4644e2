"""Looks up the object that an operator named: by full ID, exact name, or unique ID prefix, in that order."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeVar

from swarm.model.changes import Kind
from swarm.model.error_causes import CAUSE_DETAIL, ErrorCause
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.objects import Cluster, Node, Service, Task
from swarm.model.store.node_names import matches_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.plan.exec import ID_PREFIX_LENGTH_MIN

T = TypeVar("T")

LISTED_CANDIDATES_MAX = 5
AMBIGUOUS_HOSTNAME_LENGTH_MIN = 6
"""The minimum length at which a hostname that is also a prefix of another node's ID is treated as ambiguous.

There are two billion possible prefixes of this length, so such a match is very unlikely to be a coincidence.
"""


def find_service(view: StoreView, name_or_id: str) -> Service:
    """Return the service with this ID, case-insensitive name or ID prefix. Raises NOT_FOUND, or INVALID if ambiguous."""
    service = view.service(ServiceId(name_or_id)) or view.get_service_by_name(name_or_id)
    return service or _find_by_prefix(
        view, Kind.SERVICE, name_or_id, lambda id: view.service(ServiceId(id)), "swarm svc ls"
    )


def find_node(view: StoreView, name_or_id: str) -> Node:
    """Return the node with this ID, hostname or ID prefix. Nodes that share a hostname must be specified by ID.

    Nodes report their own hostnames. A hostname that equals another node's abbreviated ID is therefore treated as
    ambiguous.
    """
    by_id = view.node(NodeId(name_or_id))
    if by_id is not None:
        return by_id
    matches = [
        node
        for node in view.nodes()
        if name_or_id and matches_node_name(node.id, node.description.hostname, name_or_id)
    ]
    if matches:
        ids = {node.id for node in matches}
        if len(name_or_id) >= AMBIGUOUS_HOSTNAME_LENGTH_MIN:
            ids.update(NodeId(id) for id in view.find_ids_by_prefix(Kind.NODE, name_or_id))
        if len(ids) > 1:
            raise _make_ambiguity_error("node", name_or_id, ids)
        return matches[0]
    return _find_by_prefix(view, Kind.NODE, name_or_id, lambda id: view.node(NodeId(id)), "swarm node ls")


def find_task(view: StoreView, name_or_id: str) -> Task:
    """Return the task with this ID, name or ID prefix.

    A name is either `service.slot`, which refers to the newest task in the slot, or `service.slot.id`.
    """
    task = view.task(TaskId(name_or_id)) or _find_task_by_name(view, name_or_id)
    return task or _find_by_prefix(view, Kind.TASK, name_or_id, lambda id: view.task(TaskId(id)), "swarm task ls --all")


def _find_task_by_name(view: StoreView, name: str) -> Task | None:
    parts = name.split(".")
    if len(parts) not in (2, 3):
        return None
    service = view.get_service_by_name(parts[0])
    if service is None:
        return None
    if len(parts) == 3:
        task = view.task(TaskId(parts[2]))
        return task if task is not None and task.service_id == service.id else None
    # Tasks of global services have slot 0 and are named `service.node` instead.
    nodes = {
        node.id
        for node in view.nodes()
        if parts[1] == node.id or matches_node_name(node.id, node.description.hostname, parts[1])
    }
    of_slot = [
        task
        for task in view.tasks_of_service(service.id)
        if str(task.slot) == parts[1] or (task.slot == 0 and task.node_id in nodes)
    ]
    return max(of_slot, key=lambda task: (task.is_live, task.created_at, task.version), default=None)


def require_cluster(view: StoreView) -> Cluster:
    """Return the cluster object. Raises UNAVAILABLE if the first leader has not created it yet."""
    if view.cluster is None:
        raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster is being created; try again in a moment")
    return view.cluster


def _find_by_prefix(
    view: StoreView, kind: Kind, prefix: str, get_by_id: Callable[[str], T | None], list_command: str
) -> T:
    ids = list(view.find_ids_by_prefix(kind, prefix)) if len(prefix) >= ID_PREFIX_LENGTH_MIN else []
    if len(ids) > 1:
        raise _make_ambiguity_error(kind.value, prefix, ids)
    if not ids:
        hint = f"run `{list_command}` to list the {kind.value}s"
        cause = {CAUSE_DETAIL: ErrorCause.NO_SUCH_SERVICE.value} if kind is Kind.SERVICE else {}
        raise SwarmError(
            ErrorCode.NOT_FOUND, f"there is no {kind.value} {quote_input(prefix)}", {"hint": hint, **cause}
        )
    match = get_by_id(ids[0])
    assert match is not None, "the prefix index must contain only stored objects"
    return match


def _make_ambiguity_error(noun: str, name_or_id: str, ids: Iterable[str]) -> SwarmError:
    candidates = sorted(ids)
    more = f" and {len(candidates) - LISTED_CANDIDATES_MAX} more" if len(candidates) > LISTED_CANDIDATES_MAX else ""
    names = ", ".join(candidates[:LISTED_CANDIDATES_MAX])
    return SwarmError(
        ErrorCode.INVALID,
        f"{quote_input(name_or_id)} matches {len(candidates)} {noun}s: {names}{more}",
        {"hint": "use a longer ID prefix"},
    )
