"""Makes the volumes in a restored backup wait until the nodes have confirmed where the data is. Pure.

Volumes may have moved or failed over since the backup was made. Repeating an operation that was in progress at the time
of the backup would overwrite newer data.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.changes import Change, Delete, Kind, Transaction, Update
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.states import Role, VolumeReportState
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import AwaitedNode, RestoreVerification
from swarm.model.volumes.markers import PromotionSource
from swarm.plan.volumes.directories import writes_markers


def mark_restored_volumes_unverified(view: StoreView) -> Transaction:
    """Return the changes that make the volumes in a restored backup wait for confirmation from their nodes. Call this
    before the managers listed in the backup are removed.
    """
    changes: list[Change] = [
        Update(evolve(node, volume_report=VolumeReportState.AWAITED)) for node in view.nodes() if writes_markers(node)
    ]
    for volume in view.volumes.all():
        # The name of a removed volume may have been used again since, so its permission to start empty has lapsed.
        changes.append(Delete(Kind.VOLUME, volume.id) if volume.is_unlisted else Update(_mark_unverified(view, volume)))
    return tuple(changes)


def _mark_unverified(view: StoreView, volume: Volume) -> Volume:
    # A quarantine request is issued again if a marker calls for it. Unmarked data may be the primary by now.
    lost = tuple([entry for entry in volume.copies.lost if entry.is_set_aside])
    return evolve(
        volume,
        homes=tuple(map(_revoke_empty_start_permission, volume.homes)),
        move=None,
        copies=evolve(volume.copies, round=None, recovery=None, lost=lost),
        directories=(),
        verification=RestoreVerification(tuple(_find_nodes_holding_volume(view, volume))) if volume.homes else None,
        deletions=(),
        removed_id=volume.removed_id if volume.is_emptied else "",  # a member must not find its replaced data again
    )


def _revoke_empty_start_permission(primary: VolumePrimary) -> VolumePrimary:
    """Revoke the primary's permission to start with an empty volume, since tasks may have written data after the backup
    was made. If the cluster had given up on the primary's node, it waits for that node again.
    """
    may_be_empty = primary.promotion is not None and primary.promotion.source in (
        PromotionSource.NEW,
        PromotionSource.EMPTY,
    )
    return evolve(primary, is_given_up=False, promotion=None if may_be_empty else primary.promotion)


def _find_nodes_holding_volume(view: StoreView, volume: Volume) -> Iterator[AwaitedNode]:
    copies = volume.copies
    ids = [*volume.nodes, *(replica.node_id for replica in copies.kept)]
    ids += [transfer.target for transfer in (volume.move, copies.round) if transfer is not None]
    for id in dict.fromkeys(ids):
        node = view.node(id)
        if node is not None and writes_markers(node):
            is_manager = Role.MANAGER in (node.role, node.spec.desired_role)
            yield AwaitedNode(id, node.description.hostname, is_manager, was_primary=id in volume.nodes)
