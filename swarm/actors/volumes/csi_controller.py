"""The actor `driver-volumes`, on the leader: tells nodes which volumes to mount and which calls to make, and stores the
answers.

`plan/volumes/csi/steps.py` decides, and the planner `drivers` takes all other steps. A node asks for leave before it
makes a call. It gets that only for `START_S`, and a call is given up only when it has surely ended: a late one, such as
a detachment from before a change of leader, must not hit what another node has done since.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.dispatcher.permissions import bounded_text
from swarm.actors.store.messages import Committed, WatchStore
from swarm.actors.volumes.followed import SIGN_S, WATCH_WINDOW, FollowedActor
from swarm.model.changes import Delete, Group, Kind, Update
from swarm.model.ids import NodeId, TaskId, Version
from swarm.model.specs import Topology
from swarm.model.states import ClaimStep, FileKind, VolumeStep
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import Claim, DriverVolume, owner_of
from swarm.plan.volumes.csi.node_affinity import volume_text, why_none
from swarm.plan.volumes.csi.steps import CALL_S, Answer, answered, description_of, released, users
from swarm.runtime.actor import on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import csi_plugins as api

START_S = 10.0
"""Seconds within which a node may begin a call."""
GONE_S = 1.1 * (START_S + CALL_S) + 5.0
"""Seconds after which no call goes on. Clocks of machines may run apart by a tenth."""


class DriverVolumes(FollowedActor[api.DriverTasks]):
    """Serves `swarm/wire/messages/csi_plugins.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._given: dict[str, float] = {}
        """When this leader first saw each call that is under way, or let it begin, by its monotonic clock."""
        self._untouched: set[str] = set()
        """Calls of this leader's own time that no node was allowed to begin yet."""

    async def started(self) -> None:
        self.keep_subscribed(self._store, WatchStore(frozenset({Kind.DRIVER_VOLUME})), window=WATCH_WINDOW)
        self.after(SIGN_S, self._tell_again)

    @on(Committed)
    def committed(self, message: Committed, turn: Turn[None]) -> None:
        """Tell each node what has changed for it."""
        calls = {one.call.ticket: one.id for one in message.view.volumes.of_drivers.all() if one.call is not None}
        for ticket in self._given.keys() - calls.keys():
            del self._given[ticket]
            self._untouched.discard(ticket)
        for ticket, name in calls.items():
            if ticket not in self._given:
                self._given[ticket] = self._clock.monotonic()
                self._untouched.update(() if message.opens else (ticket,))
                self.after(GONE_S, self._give_up, name, ticket)
        changed = [one for event in message.events for one in (event.before, event.after)]
        self._tell(message.view, self._followers if message.opens else set().union(*map(_concerned, changed)))

    @on(api.FollowDriverTasks)
    def follow(self, request: api.FollowDriverTasks, turn: StreamTurn[api.DriverTasks]) -> None:
        """Send the node its tasks from now on."""
        node = self._caller(turn)
        self._add_follower(node, turn.sink)
        self._tell(self._local(), [node])

    def _tell(self, view: StoreView, nodes: Iterable[NodeId]) -> None:
        for node in [node for node in nodes if node in self._followers]:
            self._send(node, tasks_of(view, node))

    def _tell_again(self) -> None:
        """Repeat to each node what it has to do."""
        for node, sink in list(self._followers.items()):
            if node in self._sent:
                sink.offer(self._sent[node])
            else:
                self._tell(self._local(), [node])
        self.after(SIGN_S, self._tell_again)

    # --- calls -----------------------------------------------------------------------------------------------------
    @on(api.BeginDriverCall)
    def begin(self, request: api.BeginDriverCall, turn: Turn[float]) -> None:
        """Let the node make its call, if there is time. The first one that asks a leader of the call's own time has all of it."""
        self._read(turn, False, lambda view: self._time_left(request.ticket))

    def _time_left(self, ticket: str) -> float:
        now = self._clock.monotonic()
        if ticket in self._untouched:
            self._untouched.remove(ticket)
            self._given[ticket] = now
        if ticket not in self._given:
            raise SwarmError(ErrorCode.UNAVAILABLE, "this manager does not know the call yet")
        left_s = self._given[ticket] + START_S - now
        if left_s <= 0:
            raise SwarmError(ErrorCode.PRECONDITION, "this call may not begin any longer")
        return left_s

    @on(api.ReportDriverAnswer)
    def report(self, request: api.ReportDriverAnswer, turn: Turn[None]) -> None:
        """Store the outcome of a call."""
        answer = evolve(request.answer, text=bounded_text(request.answer.text))
        self._record(turn, partial(self._answered, request.volume, request.ticket, answer))

    def _answered(self, name: str, ticket: str, answer: Answer, view: StoreView) -> Group:
        volume = view.volumes.of_drivers.named(name)
        after = None if volume is None else answered(volume, ticket, answer, self._clock.now())
        return _change(volume, after)

    def _give_up(self, name: str, ticket: str) -> None:
        """End a call that was never answered."""
        if ticket in self._given:
            left_s = self._given[ticket] + GONE_S - self._clock.monotonic()
            if left_s > 0:  # it began late
                self.after(left_s, self._give_up, name, ticket)
            else:
                self.job(self._without_answer, name, ticket)

    async def _without_answer(self, name: str, ticket: str) -> None:
        async def decide(view: StoreView) -> tuple[Group, None]:
            volume = view.volumes.of_drivers.named(name)
            call = None if volume is None else volume.call
            text = "" if call is None else f"no answer from {node_name(view, call.node_id)}"
            return self._answered(name, ticket, Answer("DEADLINE_EXCEEDED", text), view), None

        try:
            await self._commit_newest(decide, self._me)
        except SwarmError:
            self.after(START_S, self._give_up, name, ticket)

    # --- mounts ----------------------------------------------------------------------------------------------------
    @on(api.ReportVolumeReleased)
    def released(self, request: api.ReportVolumeReleased, turn: Turn[None]) -> None:
        """Store that a node has unmounted a volume."""
        node = self._caller(turn)

        def decide(view: StoreView) -> Group:
            volume = view.volumes.of_drivers.named(request.volume)
            after = None if volume is None else released(volume, node, bounded_text(request.error))
            return _change(volume, after)

        self._record(turn, decide)

    @on(api.ConfirmVolume)
    def confirm(self, request: api.ConfirmVolume, turn: Turn[str]) -> None:
        """Say what a task waits for. A node may have old news of its volumes, so it asks before each start."""
        node = self._caller(turn)
        self._read(turn, False, lambda view: why_not_there(view, request.volume, node, request.task_id))


def why_not_there(view: StoreView, name: str, node: NodeId, task_id: TaskId) -> str:
    """Why a node's task may not use a volume; empty if it may."""
    task = view.task(task_id)
    spec = None if task is None else view.spec_of(task)
    if task is None or spec is None:
        return "the managers have given this task up"
    volume = view.volumes.of_drivers.meant(name, owner_of(spec, task.slot, node))
    if volume is None:
        return why_none(view, name)
    claim = volume.claim_of(node)
    if claim is not None and claim.step is ClaimStep.ATTACHED:
        is_known = task.node_id == node and not task.status.state.is_terminal
        return "" if is_known else "the managers have given this task up"
    where = "on " if volume.step is VolumeStep.READY else ""
    return f"volume {volume.id} is {where}{volume_text(view, volume)}"


def _concerned(volume: object) -> set[NodeId]:
    """The nodes that hear of a volume."""
    if not isinstance(volume, DriverVolume):
        return set()
    return {claim.node_id for claim in volume.claims} | ({volume.call.node_id} if volume.call is not None else set())


def _change(before: DriverVolume | None, after: DriverVolume | None) -> Group:
    if before is None or after == before:
        return ()
    return (Delete(Kind.DRIVER_VOLUME, before.id, before.version) if after is None else Update(after),)


def tasks_of(view: StoreView, node: NodeId) -> api.DriverTasks:
    """Everything that concerns a node. It gets no more of a volume, and no other secrets, than it needs."""
    attached: list[api.DriverTask] = []
    gone: list[api.DriverTask] = []
    calls: list[api.DriverTask] = []
    for volume in view.volumes.of_drivers.all():
        own, call = volume.claim_of(node), volume.call
        if own is not None and own.step is ClaimStep.ATTACHED:
            attached.append(_task(view, volume, own))
        elif own is not None and own.step is ClaimStep.RELEASING:
            gone.append(api.DriverTask(_only(volume, own)))
        if call is not None and call.node_id == node:
            claim = volume.claim_of(call.claim)
            calls.append(_task(view, volume, None if claim is None else evolve(claim, context={}), with_call=True))
    return api.DriverTasks(tuple(attached), tuple(gone), tuple(calls))


def _only(volume: DriverVolume, claim: Claim | None, *, with_call: bool = False) -> DriverVolume:
    claims = () if claim is None else (evolve(claim, trouble=None, error=""),)
    call = volume.call if with_call else None
    return evolve(volume, claims=claims, call=call, trouble=None, version=Version(0))


def _task(view: StoreView, volume: DriverVolume, claim: Claim | None, *, with_call: bool = False) -> api.DriverTask:
    secrets: dict[str, str] = {}
    for key, name in volume.spec.secrets.items():
        if (file := view.files.newest(FileKind.SECRET, name)) is not None:
            secrets[key] = file.data.decode(errors="replace").rstrip("\n")
    topology = Topology()
    if with_call and not volume.handle and (places := users(view, volume.id)):
        there = description_of(view.node(min(places, key=lambda id: places[id][0].created_at)), volume.spec.driver)
        topology = topology if there is None else there.topology
    return api.DriverTask(_only(volume, claim, with_call=with_call), secrets, topology)
