"""Finds the object that an operator named: by full ID, exact name, or unambiguous beginning of an ID, in that order."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeVar

from swarm.model.changes import Kind
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.objects import Cluster, Node, Service, Task
from swarm.model.store.node_names import is_called
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.plan.exec import PREFIX_MIN

T = TypeVar("T")

CANDIDATES_SHOWN = 5
NO_ACCIDENT = 6
"""A hostname of this length that is also the beginning of another node's ID is not a coincidence: there are two billion
possibilities."""


def find_service(view: StoreView, who: str) -> Service:
    """The service with this ID, name (in any case) or ID prefix. Otherwise NOT_FOUND, or INVALID if ambiguous."""
    found = view.service(ServiceId(who)) or view.service_named(who)
    return found or _by_prefix(view, Kind.SERVICE, who, lambda id: view.service(ServiceId(id)), "swarm svc ls")


def find_node(view: StoreView, who: str) -> Node:
    """The node with this ID, hostname or ID prefix. Nodes with the same hostname have to be named by ID.

    A node reports its own hostname. If that is the beginning of another node's ID, as tables show it, the name counts
    as ambiguous.
    """
    found = view.node(NodeId(who))
    if found is not None:
        return found
    named = [node for node in view.nodes() if who and is_called(node.id, node.description.hostname, who)]
    if named:
        ids = {node.id for node in named}
        if len(who) >= NO_ACCIDENT:
            ids.update(NodeId(id) for id in view.ids_with_prefix(Kind.NODE, who))
        if len(ids) > 1:
            raise _ambiguous("node", who, ids)
        return named[0]
    return _by_prefix(view, Kind.NODE, who, lambda id: view.node(NodeId(id)), "swarm node ls")


def find_task(view: StoreView, who: str) -> Task:
    """The task with this ID, name or ID prefix. Names are `service.slot`, which means the newest task in the slot, and
    `service.slot.id`."""
    found = view.task(TaskId(who)) or _named_task(view, who)
    return found or _by_prefix(view, Kind.TASK, who, lambda id: view.task(TaskId(id)), "swarm task ls --all")


def _named_task(view: StoreView, who: str) -> Task | None:
    parts = who.split(".")
    if len(parts) not in (2, 3):
        return None
    service = view.service_named(parts[0])
    if service is None:
        return None
    if len(parts) == 3:
        task = view.task(TaskId(parts[2]))
        return task if task is not None and task.service_id == service.id else None
    nodes = {
        node.id
        for node in view.nodes()
        if parts[1] == node.id or is_called(node.id, node.description.hostname, parts[1])
    }
    of_slot = [
        task
        for task in view.tasks_of_service(service.id)
        if str(task.slot) == parts[1] or (task.slot == 0 and task.node_id in nodes)
    ]
    return max(of_slot, key=lambda task: (task.is_live, task.created_at, task.version), default=None)


def the_cluster(view: StoreView) -> Cluster:
    """The cluster object. UNAVAILABLE in the moments before the first leader has created it."""
    if view.cluster is None:
        raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster is being created; ask again in a moment")
    return view.cluster


def _by_prefix(view: StoreView, kind: Kind, who: str, get: Callable[[str], T | None], list_command: str) -> T:
    ids = list(view.ids_with_prefix(kind, who)) if len(who) >= PREFIX_MIN else []
    if len(ids) > 1:
        raise _ambiguous(kind.value, who, ids)
    if not ids:
        hint = f"{list_command} lists them"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no {kind.value} {quoted(who)}", {"hint": hint})
    found = get(ids[0])
    assert found is not None, "the prefix index names stored objects"
    return found


def _ambiguous(noun: str, who: str, ids: Iterable[str]) -> SwarmError:
    shown = sorted(ids)
    more = f" and {len(shown) - CANDIDATES_SHOWN} more" if len(shown) > CANDIDATES_SHOWN else ""
    names = ", ".join(shown[:CANDIDATES_SHOWN])
    return SwarmError(
        ErrorCode.INVALID,
        f"{quoted(who)} matches {len(shown)} {noun}s: {names}{more}",
        {"hint": "give more of the id"},
    )
