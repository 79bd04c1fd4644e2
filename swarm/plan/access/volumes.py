"""Prevents a deployer's replication rules from affecting other stacks' volumes.

Volumes that one task mounts together are replicated together, by the strictest of their rules. An admin links the
volumes of two stacks by attaching one to the other's service, or with a backup service that mounts both. Only
slots that exist are considered, because a template can yield any name for a future slot.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.ids import ServiceId, Slot
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import User, owns_name
from swarm.model.volumes.mounts import expand_volume_names, find_local_volumes
from swarm.plan.volumes.colocation import find_colocated_names


def find_linked_foreign_volume(view: StoreView, user: User, names: Iterable[str]) -> str:
    """Return the name of another stack's volume that is replicated together with the volumes in `names`, or an empty
    string if there is none.
    """
    return min((name for name in find_colocated_names(view, names) if not owns_name(user, name)), default="")


def find_newly_replicated_volume(
    view: StoreView, user: User, id: ServiceId, spec: ServiceSpec, old_spec: ServiceSpec | None
) -> str:
    """Return the name of another stack's volume that would come under an additional replication rule or backup policy
    if `spec` were applied. Return an empty string if there is none.
    """
    if find_local_volumes(spec) <= (frozenset() if old_spec is None else find_local_volumes(old_spec)):
        return ""
    slots = {Slot(1), *view.slots_of_service(id)}
    names = {name for slot in slots for name in expand_volume_names(spec, id, slot)}
    linked = find_colocated_names(view, names)
    replicated = {
        volume.name
        for volume in filter(None, map(view.volumes.get_by_name, linked))
        if volume.copies.rule.count or volume.backup is not None
    }
    pending = {name for name in linked if not owns_name(user, name)} if replicated else set()
    while pending:  # `spec` merges groups that are separate so far; check each group that has a foreign volume
        foreign = min(pending)
        group = find_colocated_names(view, [foreign])
        if replicated - group:
            return foreign
        pending -= group
    return ""
