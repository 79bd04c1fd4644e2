"""Lists the data that the cluster gives up with a node, apart from the volumes that have their only primary there. Pure."""

from __future__ import annotations

from swarm.model.ids import NodeId
from swarm.model.objects import Service
from swarm.model.reports.losses import DataLoss, LossKind, limit_losses
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataMount
from swarm.plan.losses.locations import locate_record
from swarm.plan.volumes.replacements import find_data_before_restore
from swarm.plan.volumes.ties import TieFinder, TieStrength


def list_node_losses(view: StoreView, node_id: NodeId) -> tuple[DataLoss, ...]:
    """Return the host paths, anonymous volumes and per-node volumes in which services have data on this node, and
    the data there to which a restore can still be undone.
    """
    node, losses = format_node_name(view, node_id), list[DataLoss]()
    for record in view.data_mounts.list_for_node(node_id):
        volume = view.volumes.get_by_name(record.source)
        is_tracked = volume is not None and volume.homes and (len(volume.homes) == 1 or node_id not in volume.nodes)
        service = view.get_service_by_name(record.service_name)
        is_needed = record.is_essential or (service and (not record.is_anonymous or _holds_slot(view, service, record)))
        if (
            record.has_data
            and is_needed
            and not (is_tracked or record.is_shared or record.is_read_only or record.is_disposable)
        ):
            content = record.description if record.has_any_database else "data"
            text = (
                f"removing {node} abandons {content} of service {record.service_name} in {locate_record(record)}, "
                f"mounted at {record.target}; no task on another node can use it"
            )
            losses.append(DataLoss(LossKind.LEFT_BEHIND, node, text))
    for volume in view.volumes.all():
        replaced = find_data_before_restore(volume)
        if replaced is not None and replaced.node_id == node_id and not replaced.is_empty:
            text = (
                f"removing {node} abandons the data that volume {volume.name} had before it was restored; "
                f"`swarm volume restore {volume.name} --undo` will no longer work"
            )
            losses.append(DataLoss(LossKind.LEFT_BEHIND, node, text))
    return limit_losses(losses)


def _holds_slot(view: StoreView, service: Service, record: DataMount) -> bool:
    ties = TieFinder(view, service.spec, service.id).list_own_ties(record.slot)
    return any(tie.record == record and tie.strength > TieStrength.PREFERRED for tie in ties)
