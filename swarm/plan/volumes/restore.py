"""Makes the volumes of a restored backup wait until nodes have confirmed them. Pure.

Volumes may have moved or failed over since the backup was made. Repeating an operation of that time would replace newer data.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.changes import Change, Delete, Group, Kind, Update
from swarm.model.objects import Home, Volume
from swarm.model.states import Role, VolumeReport
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import AwaitedNode, Verification
from swarm.model.volumes.markers import PromotionSource
from swarm.plan.volumes.directories import writes_markers


def require_verification(view: StoreView) -> Group:
    """Return the changes to a backup's state. Call it before the backup's managers are removed."""
    changes: list[Change] = [
        Update(evolve(node, volume_report=VolumeReport.AWAITED)) for node in view.nodes() if writes_markers(node)
    ]
    for volume in view.volumes.all():
        # The name of a removed volume may have been used again since, so its permission to start empty has lapsed.
        changes.append(Delete(Kind.VOLUME, volume.id) if volume.is_unlisted else Update(_distrust(view, volume)))
    return tuple(changes)


def _distrust(view: StoreView, volume: Volume) -> Volume:
    # An order to set data aside is issued again if a marker calls for it. Unmarked data may be the primary by now.
    lost = tuple([one for one in volume.copies.lost if one.is_set_aside])
    return evolve(
        volume,
        homes=tuple(map(_drop_empty_start, volume.homes)),
        move=None,
        copies=evolve(volume.copies, round=None, recovery=None, lost=lost),
        directories=(),
        verification=Verification(tuple(_find_holders(view, volume))) if volume.homes else None,
        deletions=(),
        removed_id="",
    )


def _drop_empty_start(home: Home) -> Home:
    """Withdraw a permission to start empty, since tasks may have used it and written data since. The node is awaited anew."""
    may_be_empty = home.promotion is not None and home.promotion.source in (PromotionSource.NEW, PromotionSource.EMPTY)
    return evolve(home, is_given_up=False, promotion=None if may_be_empty else home.promotion)


def _find_holders(view: StoreView, volume: Volume) -> Iterator[AwaitedNode]:
    copies = volume.copies
    ids = [*volume.nodes, *(one.node_id for one in copies.kept)]
    ids += [one.target for one in (volume.move, copies.round) if one is not None]
    for id in dict.fromkeys(ids):
        node = view.node(id)
        if node is not None and writes_markers(node):
            is_manager = Role.MANAGER in (node.role, node.spec.desired_role)
            yield AwaitedNode(id, node.description.hostname, is_manager, was_primary=id in volume.nodes)
