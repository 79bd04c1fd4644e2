"""Implements the `members` planner, which gives a member an empty volume once its node has been removed. Pure.

The member then copies the data from the others. Two empty members could be a majority that has forgotten everything, so
the conditions are strict:

- An operator has removed the node. A timeout never counts.
- A majority is ready, and no other member is catching up.
- A node without a member has room.

As with `swarm volume promote --empty`, the old data is set aside if its disk ever returns.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm.model.changes import Transaction, Update
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId, ServiceId, Slot
from swarm.model.objects import Node, Service, Volume
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import PromotionSource, VolumePromotion
from swarm.plan.base import Plan
from swarm.plan.members.quorum import RECHECK_S, count_majority, describe_unreliability, list_members
from swarm.plan.quarantine import working_on
from swarm.plan.volumes.directories import find_data_node, has_reported_directories
from swarm.plan.volumes.failover import find_lost_primary
from swarm.plan.volumes.lineage import record_lineage
from swarm.plan.volumes.members import list_member_volumes
from swarm.plan.volumes.promotion import promote_new_data
from swarm.plan.volumes.targets import MoveTargets


def _has_departed(view: StoreView, volumes: Collection[Volume]) -> bool:
    """Return True if all of a member's data is on removed nodes, and is not failing over to a copy."""
    primaries = [primary for volume in volumes for primary in volume.homes]
    # A primary without a node waits for a recovery.
    is_gone = all(primary.node_id and find_data_node(view, primary) is None for primary in primaries)
    return bool(primaries) and is_gone and not any(volume.copies.recovery for volume in volumes)


def _choose_node(view: StoreView, service: Service, slot: Slot, now: Instant) -> NodeId | None:
    """Return the node for the empty volumes of a member whose node was removed, or None while it has to wait."""
    ready = 0
    for member in (it for it in list_members(view, service) if it.slot != slot):
        volumes = list_member_volumes(view, service, member.slot)
        if not describe_unreliability(view, member, now):
            ready += 1
        elif not volumes or not all(find_lost_primary(view, volume) for volume in volumes):
            return None
    if ready < count_majority(service):
        return None
    node_id = MoveTargets(view).choose(list_member_volumes(view, service, slot))
    # A host that has joined with the old disk says so in its first report.
    return node_id if node_id is not None and has_reported_directories(view.node(node_id)) else None


def _start_empty(view: StoreView, volume: Volume, node_id: NodeId, ids: IdGenerator) -> Update:
    emptied = promote_new_data(view, volume, node_id, VolumePromotion(PromotionSource.EMPTY), ids)
    return Update(record_lineage(view, volume, emptied))


class MembersPlanner:
    """The `members` planner. Its keys are the IDs of the services with members, and so is its memory."""

    name = "members"
    slice_keys = 20

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[set[str], Iterable[str]]:
        ids: set[str] = {
            it.id for it in view.services() if it.spec.members is not None and it.id not in quarantined_ids
        }
        return ids, sorted(ids)

    def dirty(self, event: Event, memory: set[str]) -> Iterable[str]:
        if isinstance(service := event.after, Service) and service.spec.members is not None:
            memory.add(service.id)
            return (service.id,)
        if isinstance(event.object, Service):
            memory.discard(event.object.id)
        return sorted(memory) if isinstance(event.before, Node) and event.after is None else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: set[str], now: Instant, ids: IdGenerator
    ) -> Plan[set[str]]:
        groups: list[Transaction] = []
        wake: dict[str, Instant] = {}
        for service in filter(None, (view.service(ServiceId(key)) for key in keys if key in memory)):
            with working_on(service.id):
                slots = [member.slot for member in list_members(view, service)]
                slot = next((it for it in slots if _has_departed(view, list_member_volumes(view, service, it))), None)
                if slot is None:
                    continue
                wake[service.id] = Instant(now + RECHECK_S)
                if node_id := _choose_node(view, service, slot, now):
                    volumes = list_member_volumes(view, service, slot)
                    groups.append(tuple([_start_empty(view, it, node_id, ids) for it in volumes]))
        return Plan(memory, tuple(groups), wake)
