"""Relates members to their volumes, and says what the loss of such a volume means. Pure."""

from __future__ import annotations

from swarm.model.ids import NodeId, Slot
from swarm.model.objects import Service, Volume
from swarm.model.store.view import StoreView
from swarm.plan.members.quorum import count_majority, list_members
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.placement import list_slot_volumes


def list_member_volumes(view: StoreView, service: Service, slot: Slot) -> list[Volume]:
    """Return the volumes that belong to one member and have data. The cluster does not replace an external volume."""
    own = [it for it in list_slot_volumes(service.spec, service.id, slot) if it.is_slot_scoped and not it.is_external]
    return [volume for it in own if (volume := view.volumes.get_by_name(it.name)) is not None and volume.homes]


def list_member_nodes(view: StoreView, service: Service) -> set[NodeId]:
    """Return the nodes that have a member's task or data, or are about to receive the data."""
    node_ids: set[NodeId] = set()
    for member in list_members(view, service):
        volumes = list_member_volumes(view, service, member.slot)
        node_ids.update([member.task.node_id] if member.task else (), *(volume.nodes for volume in volumes))
        node_ids.update(volume.move.target for volume in volumes if volume.move is not None)
    return node_ids


def describe_other_copies(view: StoreView, volume: Volume) -> str:
    """Return a note that a majority of members on other nodes has the volume's data, or an empty string."""
    for service in find_consumer_services(view, volume.name):
        members = list_members(view, service) if service.spec.members is not None else []
        if any(volume in list_member_volumes(view, service, member.slot) for member in members):
            others = [it for it in members if it.is_ready and it.task and it.task.node_id not in volume.nodes]
            if len(others) >= count_majority(service):
                return f"{len(others)} other members of {service.spec.name} are ready, and have the data"
    return ""


def format_replacement_advice(node_name: str, *, is_removed: bool) -> str:
    """Return how to replace a member whose node is lost, while the others have its data."""
    outcome = "the member then starts on it with an empty volume, and copies the data"
    if is_removed:
        return f"unless a node without a member has room, add one with `swarm node add`: {outcome}"
    return f"bring node {node_name} back; or run `swarm node rm --force {node_name}` and add a server: {outcome}"
