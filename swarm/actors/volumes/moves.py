"""The actor `volume-moves`, on the leader: tells nodes which volumes to give and take, and stores what they report.

`plan/volumes` decides, and its planners take all other steps.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import TypeAlias

from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.dispatcher.permitted import bounded_text
from swarm.actors.store.messages import Committed, WatchStore
from swarm.actors.volumes.followed import SIGN_S, WATCH_WINDOW, FollowedActor
from swarm.model.changes import Group, Kind
from swarm.model.copies import CopyRound, Recovery
from swarm.model.ids import NodeId
from swarm.model.states import MoveStep
from swarm.model.store.view import StoreView
from swarm.plan.networks.directory import address_of
from swarm.plan.volumes.failover import day_of, recovered, returned, set_aside
from swarm.plan.volumes.migration import copied, with_others
from swarm.plan.volumes.replication import copied as kept
from swarm.runtime.actor import on
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.addresses import join_address
from swarm.wire.messages import volume_moves as api


class VolumeMoves(FollowedActor[api.VolumeTasks]):
    """Serves `swarm/wire/messages/volume_moves.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._is_moving = True

    async def started(self) -> None:
        self.keep_subscribed(self._store, WatchStore(frozenset({Kind.VOLUME, Kind.NODE})), window=WATCH_WINDOW)
        self.after(SIGN_S, self._tell_again)

    @on(Committed)
    def committed(self, message: Committed, turn: Turn[None]) -> None:
        """Tell each node what has changed for it."""
        if message.opens or self._is_moving or any(event.kind is Kind.VOLUME for event in message.events):
            self._tell(message.view)

    @on(api.FollowVolumeTasks)
    def follow(self, request: api.FollowVolumeTasks, turn: StreamTurn[api.VolumeTasks]) -> None:
        """Send the node its tasks from now on."""
        self._add_follower(self._caller(turn), turn.sink)
        self._tell(self._local())

    def _tell_again(self) -> None:
        """Repeat to each node what it has to do."""
        self._sent.clear()
        self._tell(self._local())
        self.after(SIGN_S, self._tell_again)

    def _tell(self, view: StoreView) -> None:
        tasks = tasks_by_node(view)
        self._is_moving = bool(tasks)
        for node in list(self._followers):
            self._send(node, tasks.get(node, api.VolumeTasks()))

    @on(api.ReportVolumeCopied)
    def report(self, request: api.ReportVolumeCopied, turn: Turn[None]) -> None:
        """Store that a node has got everything, or why not."""
        node, error = self._caller(turn), bounded_text(request.error)

        def decide(view: StoreView) -> Group:
            volume = view.volumes.named(request.volume)
            if volume is None or volume.move is None or volume.move.target != node:
                return ()
            return with_others(view, volume, copied(view, volume, request.ticket, request.step, error))

        self._record(turn, decide)

    @on(api.ReportCopyKept)
    def kept(self, request: api.ReportCopyKept, turn: Turn[None]) -> None:
        """Store that a node has a copy, or why not."""
        node, error = self._caller(turn), bounded_text(request.error)

        def decide(view: StoreView) -> Group:
            now = self._clock.now()
            return kept(view, request.ticket, node, now, age_s=request.age_s, paused_s=request.paused_s, error=error)

        self._record(turn, decide)

    @on(api.ReportCopyUsed)
    def used(self, request: api.ReportCopyUsed, turn: Turn[None]) -> None:
        """Store that a copy has taken the place of a lost volume, or why not."""
        node, error, is_gone = self._caller(turn), bounded_text(request.error), request.is_gone
        self._record(
            turn, lambda view: recovered(view, request.moment, node, self._clock.now(), error, is_gone=is_gone)
        )

    @on(api.ReportSetAside)
    def set_aside(self, request: api.ReportSetAside, turn: Turn[None]) -> None:
        """Store under which name a node keeps its former data, or why not."""
        node, error = self._caller(turn), bounded_text(request.error)
        self._record(turn, lambda view: set_aside(view, request.volume, node, request.name, error))


AnyTask: TypeAlias = api.VolumeTask | api.ArrivalTask | api.CopyTask | api.UseCopyTask | api.SetAsideTask


def tasks_by_node(view: StoreView) -> dict[NodeId, api.VolumeTasks]:
    """What each node has to do. A target gets its task once others can connect to the source."""
    found: defaultdict[NodeId, list[AnyTask]] = defaultdict(list)
    rounds: defaultdict[CopyRound, list[str]] = defaultdict(list)
    recoveries: defaultdict[Recovery, list[str]] = defaultdict(list)
    for volume in view.volumes.all():
        move, copies = volume.move, volume.copies
        waits = set[NodeId]()
        for node, lost in returned(view, volume):
            waits.add(node.id)
            found[node.id].append(api.SetAsideTask(volume.name, lost.name))
        if copies.round is not None:
            rounds[evolve(copies.round, error="")].append(volume.name)
        if copies.recovery is not None:
            recoveries[evolve(copies.recovery, error="")].append(volume.name)
        if move is not None:
            found[move.source].append(api.VolumeTask(volume.name, move.ticket, move.step))
            place = _place_of(view, move.source)
            if place:  # a source that starts again sends everything again
                found[move.target].append(api.ArrivalTask(volume.name))
            has_work = move.step in (MoveStep.COPYING, MoveStep.LAST) and not move.is_whole
            if place and has_work and move.target not in waits:
                found[move.target].append(api.VolumeTask(volume.name, move.ticket, move.step, place))
    for round, names in rounds.items():
        task = api.CopyTask(tuple(names), round.ticket, round.target, round.base)
        found[round.source].append(task)
        if place := _place_of(view, round.source):
            found[round.target].append(evolve(task, source=place))
    for recovery, names in recoveries.items():
        found[recovery.node_id].append(api.UseCopyTask(tuple(names), recovery.moment, day_of(recovery.began_at)))
    return {id: _sorted(tasks) for id, tasks in found.items()}


def _sorted(tasks: Iterable[AnyTask]) -> api.VolumeTasks:
    return api.VolumeTasks(
        tuple([task for task in tasks if isinstance(task, api.VolumeTask)]),
        tuple([task for task in tasks if isinstance(task, api.CopyTask)]),
        tuple([task for task in tasks if isinstance(task, api.UseCopyTask)]),
        tuple([task for task in tasks if isinstance(task, api.SetAsideTask)]),
        tuple([task for task in tasks if isinstance(task, api.ArrivalTask)]),
    )


def _place_of(view: StoreView, id: NodeId) -> str:
    """host:port at which others get a node's volumes. Empty while they cannot connect."""
    node = view.node(id)
    port = 0 if node is None else node.description.images_port
    return join_address(address_of(node), port) if node is not None and port else ""
