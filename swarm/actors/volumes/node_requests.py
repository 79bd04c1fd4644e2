"""Derives each node's volume orders from the store. Pure.

The orders are a function of the state, so a new leader repeats them, and an order ends when the state no longer calls for it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, TypeAlias

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.objects import Home, Volume
from swarm.model.states import MoveStep
from swarm.model.store.view import StoreView
from swarm.model.volumes.replicas import CopyRound, Recovery
from swarm.plan.networks.directory import address_of
from swarm.plan.volumes.admission import is_promotion_due
from swarm.plan.volumes.directories import find_conflicts, find_directory, writes_markers
from swarm.plan.volumes.failover import day_of, returned
from swarm.plan.volumes.pruning import find_prune_obstacle
from swarm.plan.volumes.readiness import is_unused
from swarm.wire.addresses import join_address
from swarm.wire.messages import volume_moves as api

Order: TypeAlias = (
    api.VolumeTask
    | api.ArrivalTask
    | api.CopyTask
    | api.UseCopyTask
    | api.SetAsideTask
    | api.SupersedeTask
    | api.PromoteTask
    | api.DeleteTask
    | str
)
"""A string is the name of a volume that the node must measure."""


def tasks_by_node(view: StoreView) -> dict[NodeId, api.VolumeTasks]:
    """Return the orders of each node that has any."""
    found: defaultdict[NodeId, list[Order]] = defaultdict(list)
    rounds: defaultdict[CopyRound, list[Volume]] = defaultdict(list)
    failovers: defaultdict[Recovery, list[Volume]] = defaultdict(list)
    for volume in view.volumes.all():
        for node_id, order in (*_order_marking(view, volume), *_order_move(view, volume)):
            found[node_id].append(order)
        if volume.copies.round is not None:
            rounds[evolve(volume.copies.round, error="")].append(volume)
        if volume.copies.recovery is not None:
            failovers[evolve(volume.copies.recovery, error="", successor="")].append(volume)
    for round, volumes in rounds.items():
        for node_id, order in _order_round(view, round, volumes):
            found[node_id].append(order)
    for recovery, volumes in failovers.items():
        names = tuple([one.name for one in volumes])
        successors = tuple([one.copies.recovery.successor for one in volumes if one.copies.recovery])
        order = api.UseCopyTask(
            names, recovery.moment, day_of(recovery.began_at), successors if all(successors) else ()
        )
        found[recovery.node_id].append(order)
    return {id: _group_by_type(orders) for id, orders in found.items()}


def build_promotion_order(name: str, home: Home) -> api.PromoteTask:
    """Return the order for a home's pending promotion."""
    assert home.generation is not None and home.promotion is not None, "only a pending promotion is ordered"
    return api.PromoteTask(name, home.generation, evolve(home.promotion, error=""))


def _order_marking(view: StoreView, volume: Volume) -> Iterator[tuple[NodeId, Order]]:
    for node, lost in returned(view, volume):
        yield node.id, api.SetAsideTask(volume.name, lost.name, lost.token)
    for home in volume.homes:
        # An empty volume is created only for a task, so that an operator can still put data there first.
        has_data = not is_unused(home) or find_directory(volume, home.node_id) is not None
        if home.node_id and has_data and is_promotion_due(view, volume, home):
            yield home.node_id, build_promotion_order(volume.name, home)
    for deletion in volume.deletions:
        # The node may return long after the request, when the primary that justified it is gone.
        if not deletion.error and not find_prune_obstacle(view, volume):
            yield deletion.node_id, api.DeleteTask(volume.name, deletion.location, deletion.token, deletion.is_forced)
    if conflicts := find_conflicts(volume):
        yield from ((id, volume.name) for id in (*volume.nodes, *(one.node_id for one in conflicts)))


def _order_move(view: StoreView, volume: Volume) -> Iterator[tuple[NodeId, Order]]:
    move = volume.move
    if move is None or volume.homes[0].promotion is not None:
        return
    generation, address = volume.homes[0].generation, _find_transfer_address(view, move.source)
    services = tuple(view.volumes.find_candidates(volume.name))
    successor = move.successor if writes_markers(view.node(move.target)) else ""
    order = api.VolumeTask(volume.name, move.ticket, move.step, "", generation, successor, services)
    if move.is_whole and generation is not None and move.successor:
        yield move.source, api.SupersedeTask(volume.name, generation.token, move.successor)
    else:
        yield move.source, order
    if not address:  # the target gets its order once it can connect; a source that restarts sends everything again
        return
    yield move.target, api.ArrivalTask(volume.name)
    has_work = move.step in (MoveStep.COPYING, MoveStep.LAST) and not move.is_whole
    if has_work and all(node.id != move.target for node, _ in returned(view, volume)):
        yield move.target, evolve(order, source=address)


def _order_round(view: StoreView, round: CopyRound, volumes: Sequence[Volume]) -> Iterator[tuple[NodeId, Order]]:
    generations = tuple([one.homes[0].generation if one.homes else None for one in volumes])
    names = tuple([one.name for one in volumes])
    order = api.CopyTask(
        names, round.ticket, round.target, round.base, generations=generations if any(generations) else ()
    )
    yield round.source, order
    if address := _find_transfer_address(view, round.source):
        yield round.target, evolve(order, source=address)


def _group_by_type(orders: Sequence[Order]) -> api.VolumeTasks:
    def select(kind: type) -> tuple[Any, ...]:
        return tuple([order for order in orders if isinstance(order, kind)])

    return api.VolumeTasks(
        tasks=select(api.VolumeTask),
        copies=select(api.CopyTask),
        uses=select(api.UseCopyTask),
        asides=select(api.SetAsideTask),
        arrivals=select(api.ArrivalTask),
        supersessions=select(api.SupersedeTask),
        promotions=select(api.PromoteTask),
        deletions=select(api.DeleteTask),
        measured=select(str),
    )


def _find_transfer_address(view: StoreView, id: NodeId) -> str:
    """Return the host:port at which other nodes fetch this node's volumes; empty while it does not listen."""
    node = view.node(id)
    port = 0 if node is None else node.description.images_port
    return join_address(address_of(node), port) if node is not None and port else ""
