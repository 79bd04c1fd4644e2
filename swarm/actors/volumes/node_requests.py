"""Derives each node's volume requests from the store. Pure.

The requests are a function of the state, so a new leader reissues them, and a request is withdrawn when the state no
longer calls for it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, TypeAlias

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.prefetch import VolumeImage
from swarm.model.states import VolumeMovePhase
from swarm.model.store.view import StoreView
from swarm.model.volumes.replicas import ReplicationRound, VolumeFailover
from swarm.plan.networks.directory import get_node_address
from swarm.plan.volumes.admission import is_promotion_due
from swarm.plan.volumes.directories import find_conflicts, find_directory, writes_markers
from swarm.plan.volumes.failover import find_returned_nodes, format_utc_date
from swarm.plan.volumes.images import list_volume_images
from swarm.plan.volumes.pruning import find_prune_obstacle
from swarm.plan.volumes.readiness import is_awaiting_first_use
from swarm.wire.addresses import join_address
from swarm.wire.messages import volume_moves as api

VolumeRequest: TypeAlias = (
    api.VolumeMoveRequest
    | api.IncomingVolume
    | api.ReplicationRequest
    | api.ReplicaFailoverRequest
    | api.VolumeQuarantineRequest
    | api.SupersedeRequest
    | api.PromotionRequest
    | api.DirectoryDeletionRequest
    | VolumeImage
    | str
)
"""A request to a node about one of its volumes. A string is the name of a volume that the node must measure."""


def build_requests_by_node(view: StoreView) -> dict[NodeId, api.VolumeRequests]:
    """Return the volume requests of each node that has any."""
    requests_by_node: defaultdict[NodeId, list[VolumeRequest]] = defaultdict(list)
    rounds: defaultdict[ReplicationRound, list[Volume]] = defaultdict(list)
    failovers: defaultdict[VolumeFailover, list[Volume]] = defaultdict(list)
    for volume in view.volumes.all():
        for node_id, order in (
            *_build_marker_requests(view, volume),
            *_build_move_requests(view, volume),
            *list_volume_images(view, volume),
        ):
            requests_by_node[node_id].append(order)
        if volume.copies.round is not None:
            rounds[evolve(volume.copies.round, error="")].append(volume)
        if volume.copies.recovery is not None:
            failovers[evolve(volume.copies.recovery, error="", successor="")].append(volume)
    for round, volumes in rounds.items():
        for node_id, order in _build_replication_requests(view, round, volumes):
            requests_by_node[node_id].append(order)
    for recovery, volumes in failovers.items():
        names = tuple([volume.name for volume in volumes])
        successors = tuple([volume.copies.recovery.successor for volume in volumes if volume.copies.recovery])
        order = api.ReplicaFailoverRequest(
            names, recovery.moment, format_utc_date(recovery.began_at), successors if all(successors) else ()
        )
        requests_by_node[recovery.node_id].append(order)
    return {id: _group_by_type(orders) for id, orders in requests_by_node.items()}


def build_promotion_request(name: str, primary: VolumePrimary) -> api.PromotionRequest:
    """Return the request for a primary's pending promotion."""
    assert primary.generation is not None and primary.promotion is not None, (
        "a promotion request requires a volume primary with a generation and a pending promotion"
    )
    return api.PromotionRequest(name, primary.generation, evolve(primary.promotion, error=""))


def _build_marker_requests(view: StoreView, volume: Volume) -> Iterator[tuple[NodeId, VolumeRequest]]:
    for node, lost in find_returned_nodes(view, volume):
        yield node.id, api.VolumeQuarantineRequest(volume.name, lost.name, lost.token)
    for primary in volume.homes:
        # An empty volume is created only for a task, so that an operator can still put data there first.
        has_data = not is_awaiting_first_use(primary) or find_directory(volume, primary.node_id) is not None
        if primary.node_id and has_data and is_promotion_due(view, volume, primary):
            yield primary.node_id, build_promotion_request(volume.name, primary)
    for deletion in volume.deletions:
        # The node may return long after the deletion was requested, when the primary that justified it is gone.
        if not deletion.error and not find_prune_obstacle(view, volume):
            yield (
                deletion.node_id,
                api.DirectoryDeletionRequest(volume.name, deletion.location, deletion.token, deletion.is_forced),
            )
    if conflicts := find_conflicts(volume):
        yield from ((id, volume.name) for id in (*volume.nodes, *(directory.node_id for directory in conflicts)))


def _build_move_requests(view: StoreView, volume: Volume) -> Iterator[tuple[NodeId, VolumeRequest]]:
    move = volume.move
    if move is None or volume.homes[0].promotion is not None:
        return
    generation, address = volume.homes[0].generation, _find_transfer_address(view, move.source)
    services = tuple(view.volumes.find_candidates(volume.name))
    successor = move.successor if writes_markers(view.node(move.target)) else ""
    order = api.VolumeMoveRequest(volume.name, move.ticket, move.step, "", generation, successor, services)
    if move.is_whole and generation is not None and move.successor:
        yield move.source, api.SupersedeRequest(volume.name, generation.token, move.successor)
    else:
        yield move.source, order
    if not address:  # the target gets its request once it can connect; a source that restarts sends everything again
        return
    yield move.target, api.IncomingVolume(volume.name)
    has_work = move.step in (VolumeMovePhase.COPYING, VolumeMovePhase.LAST) and not move.is_whole
    if has_work and all(node.id != move.target for node, _ in find_returned_nodes(view, volume)):
        yield move.target, evolve(order, source=address)


def _build_replication_requests(
    view: StoreView, round: ReplicationRound, volumes: Sequence[Volume]
) -> Iterator[tuple[NodeId, VolumeRequest]]:
    generations = tuple([volume.homes[0].generation if volume.homes else None for volume in volumes])
    names = tuple([volume.name for volume in volumes])
    order = api.ReplicationRequest(
        names, round.ticket, round.target, round.base, generations=generations if any(generations) else ()
    )
    yield round.source, order
    if address := _find_transfer_address(view, round.source):
        yield round.target, evolve(order, source=address)


def _group_by_type(requests: Sequence[VolumeRequest]) -> api.VolumeRequests:
    def select_requests(kind: type) -> tuple[Any, ...]:
        return tuple([order for order in requests if isinstance(order, kind)])

    return api.VolumeRequests(
        tasks=select_requests(api.VolumeMoveRequest),
        copies=select_requests(api.ReplicationRequest),
        uses=select_requests(api.ReplicaFailoverRequest),
        asides=select_requests(api.VolumeQuarantineRequest),
        arrivals=select_requests(api.IncomingVolume),
        supersessions=select_requests(api.SupersedeRequest),
        promotions=select_requests(api.PromotionRequest),
        deletions=select_requests(api.DirectoryDeletionRequest),
        measured=select_requests(str),
        images=tuple(dict.fromkeys(select_requests(VolumeImage))),
    )


def _find_transfer_address(view: StoreView, id: NodeId) -> str:
    """Return the host:port at which other nodes fetch this node's volumes, or an empty string if it is not listening."""
    node = view.node(id)
    port = 0 if node is None else node.description.images_port
    return join_address(get_node_address(node), port) if node is not None and port else ""
