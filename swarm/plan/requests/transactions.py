"""Prepares the atomic groups of operators' requests for the store, and turns its refusals into errors. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.model.changes import Change, Delete, Group, GroupRefusal, RefusalCode, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster, Node
from swarm.model.specs import FIRST_VERSION
from swarm.model.states import Role
from swarm.model.store.node_names import author_name
from swarm.model.store.view import StoreView
from swarm.model.versions import group_version


def older_managers(view: StoreView, version: int) -> list[str]:
    """The host names of managers that run a version of swarm before this one."""
    return [
        description.hostname
        for node in view.nodes()
        if Role.MANAGER in (node.role, node.spec.desired_role)
        and (description := node.description).version < version
        and description.hostname  # a node that has just joined has not described itself yet
    ]


def check_versions(view: StoreView, group: Group) -> None:
    """Raise PRECONDITION if some manager's version could not read this change, or would lose a part of it."""
    needed = group_version(group)
    if needed == FIRST_VERSION:
        return
    older = older_managers(view, needed)
    if older:
        runs = f"manager {older[0]} runs" if len(older) == 1 else f"managers {', '.join(older)} run"
        text = f"{runs} an older version of swarm that does not support this change"
        hint = "upgrade every manager first; if one is permanently lost, run swarm node rm --force NAME"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def signed(view: StoreView, group: Group, author: NodeId, now: Instant) -> Group:
    """The group with the time and its author's name in each change that can hold them. Revisions have them already."""
    name = author_name(view, author)

    def sign(change: Change) -> Change:
        match change:
            case Delete():
                return evolve(change, at=now, by=name)
            case Update(object=Node() | Cluster() as changed):
                return Update(evolve(changed, changed_at=now, changed_by=name))
        return change

    return tuple(map(sign, group))


def out_of_date(name: str) -> SwarmError:
    """The error for a client that saw an older version of what it wants to change."""
    return SwarmError(ErrorCode.OUT_OF_DATE, f"{name} was changed in the meantime; read it again and repeat")


_CODES = {
    RefusalCode.EXISTS: ErrorCode.EXISTS,
    RefusalCode.NAME_TAKEN: ErrorCode.EXISTS,
    RefusalCode.NOT_FOUND: ErrorCode.NOT_FOUND,
    RefusalCode.OUT_OF_DATE: ErrorCode.OUT_OF_DATE,
    RefusalCode.IN_USE: ErrorCode.PRECONDITION,
}


def refused(results: Sequence[GroupRefusal | None]) -> SwarmError | None:
    """The error for the first group that was refused. None when all were applied."""
    for result in results:
        if result is not None:
            return SwarmError(_CODES[result.code], result.text)
    return None
