"""The actor `drills`, on every node: has this machine stand still for `swarm drill`, and measures what others' standstill does.

Whichever manager is asked, one that goes on runs the drill, since a machine that stands still measures nothing. It keeps the last
reports in its memory. The machine goes on by itself, also if no manager is left.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import TypeVar

import trio

from swarm.actors.agent.task_access import ListTasksHere
from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.control.slices import in_slices
from swarm.actors.store.messages import ReadBarrier
from swarm.ca.identity import PeerRole
from swarm.model.ids import NodeId, Version
from swarm.model.objects import StoreObject
from swarm.model.states import NodeState
from swarm.plan.drills import Course, DrillReport, obstacles, why_no_quorum
from swarm.plan.formatting import listed
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.turn import Turn
from swarm.wire.messages.drills import GetDrill, StandStill, StartDrill

R = TypeVar("R")

SECONDS_MIN = 5.0
SECONDS_MAX = 600.0
ASK_S = 10.0
SAMPLE_S = 0.1
DECIDE_S = 30.0
"""Longer than any election. A question that takes longer begins again, and the gap goes on."""
BACK_S_MAX = 120.0
"""How long the machine's return is waited for."""
REPORTS_MAX = 20


class Drills(Actor):
    """Serves `wire/messages/drills.py`."""

    def __init__(self, node: NodeContext, find_manager: Callable[[], ManagerContext | None]) -> None:
        self._node = node
        self._find_manager = find_manager
        self._reports: OrderedDict[str, DrillReport] = OrderedDict()
        self._stands = trio.Lock()
        """Held during each drill of this manager."""

    # --- the machine -------------------------------------------------------------------------------------------------
    @on(StandStill)
    def stand_still(self, request: StandStill, turn: Turn[None]) -> None:
        """Stand still, or pass it on to a node that is connected here."""
        self.answer_in_job(turn, self._stand_still, request)

    async def _stand_still(self, request: StandStill) -> None:
        if request.node_id == self._node.node_id:
            agent = self._node.router.own("agent")
            tasks = [] if agent is None else await agent.ask(ListTasksHere(), timeout_s=ASK_S)
            processes = [task.status.pid for _, task in tasks if task.status.pid]
            self._node.ports.stand_still(processes, min(request.seconds, SECONDS_MAX))
            return
        there = self._node.actor_of(request.node_id, "drills")
        if there is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"node {request.node_id} is not connected to this manager")
        await there.ask(request, timeout_s=ASK_S)

    # --- the drill ---------------------------------------------------------------------------------------------------
    @on(StartDrill)
    def start(self, request: StartDrill, turn: Turn[str]) -> None:
        """Begin a drill, unless something is missing."""
        self.answer_in_job(turn, self._start, request)

    async def _start(self, request: StartDrill) -> str:
        manager = self._manager()
        if not SECONDS_MIN <= request.seconds <= SECONDS_MAX:
            text = f"a machine stands still for {SECONDS_MIN:g} to {SECONDS_MAX:g} s"
            raise SwarmError(ErrorCode.INVALID, text)
        if request.node_id == self._node.node_id and not request.is_tried:
            return await self._asked_others(manager, request)
        view = await manager.store.ask(ReadBarrier(), timeout_s=ASK_S)
        node = view.node(request.node_id)
        if node is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"there is no node {request.node_id}")
        if why := why_no_quorum(view, node):
            raise SwarmError(ErrorCode.PRECONDITION, why)
        if missing := obstacles(view):
            text = f"no drill while something is missing already: {'; '.join(missing)}"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "swarm doctor says what helps"})
        if not request.accepts_data_loss:
            await self._refuse_data_loss(manager, view.dump(), view.version, node.id)
        if self._stands.locked():
            raise SwarmError(ErrorCode.PRECONDITION, "another drill is under way")
        if request.is_tried:
            return ""
        async with self._stands:
            await self._have_stand_still(manager, StandStill(request.node_id, request.seconds))
            # The course begins with the state of now, not that of the checks.
            id, course = self._node.entropy.new(), Course.of(view, request.node_id, trio.current_time())
        self.job(self._follow, manager, id, course, request.seconds)
        return id

    async def _refuse_data_loss(
        self, manager: ManagerContext, objects: Iterable[StoreObject], version: Version, node_id: NodeId
    ) -> None:
        """Raise PRECONDITION if losing the node would restart a service on older or empty data.

        The drill's length is ignored: the node may take longer to reconnect, and a failover is not undone when it does.
        """
        from swarm.plan.what_if.predict import (  # it loads all planners, which a worker never needs
            Happening,
            foresee,
        )

        happening = Happening(lost=frozenset({node_id}))
        forecast = await in_slices(foresee(objects, version, happening, manager.clock.now(), manager.entropy))
        if losses := forecast.describe_data_loss():
            hint = "drill another node, or add --accept-data-loss"
            raise SwarmError(ErrorCode.PRECONDITION, f"the drill would lose data: {listed(losses)}", {"hint": hint})

    async def _have_stand_still(self, manager: ManagerContext, request: StandStill) -> None:
        """Directly, or through the manager that the node is linked to."""
        for there in (self.ref, *manager.managers("drills")):
            try:
                return await there.ask(request, timeout_s=ASK_S)
            except SwarmError as error:
                if error.code is not ErrorCode.NOT_FOUND:
                    raise
        raise SwarmError(ErrorCode.UNAVAILABLE, f"no manager is connected to node {request.node_id}")

    async def _follow(self, manager: ManagerContext, id: str, course: Course, seconds: float) -> None:
        """Look at the cluster until the machine is back."""
        until = course.began + seconds
        async with self._stands, trio.open_nursery() as nursery:
            nursery.start_soon(self._measure_leader, manager, course)
            while (now := trio.current_time()) < until:
                course.observe(manager.view(), now)
                self._keep(id, course.report(now))
                await trio.sleep(SAMPLE_S)
            course.end(now)
            measured, back_s = course.report(now), None
            while back_s is None and trio.current_time() < until + BACK_S_MAX:
                await trio.sleep(SAMPLE_S)
                node = manager.view().node(course.node_id)
                if node is not None and node.status.state is NodeState.READY:
                    back_s = trio.current_time() - until
            nursery.cancel_scope.cancel()
        self._keep(id, DrillReport(
            measured.node, seconds, course.leaderless_s, measured.noticed_s, back_s, measured.services, True
        ))  # fmt: skip

    async def _measure_leader(self, manager: ManagerContext, course: Course) -> None:
        """Ask for what only a leader with a majority can answer, again and again."""
        last = trio.current_time()
        while True:
            try:
                await manager.store.ask(ReadBarrier(), timeout_s=DECIDE_S)
            except SwarmError:
                pass
            else:
                now = trio.current_time()
                course.leaderless_s = max(course.leaderless_s, now - last - SAMPLE_S)
                last = now
            await trio.sleep(SAMPLE_S)

    def _keep(self, id: str, report: DrillReport) -> None:
        self._reports[id] = report
        if len(self._reports) > REPORTS_MAX:
            self._reports.popitem(last=False)

    @on(GetDrill)
    def report(self, request: GetDrill, turn: Turn[DrillReport]) -> None:
        """Say what was measured, here or by another manager."""
        found = self._reports.get(request.id)
        if found is None and turn.caller.role == PeerRole.MANAGER.value:
            raise SwarmError(ErrorCode.NOT_FOUND, "this manager knows no such drill")
        self.answer_in_job(turn, self._report, request, found)

    async def _report(self, request: GetDrill, found: DrillReport | None) -> DrillReport:
        return found if found is not None else await self._asked_others(self._manager(), request)

    async def _asked_others(self, manager: ManagerContext, request: Request[R]) -> R:
        """The first answer of another manager."""
        refusal = SwarmError(ErrorCode.PRECONDITION, "no other manager is there to measure it")
        for other in manager.managers("drills"):
            try:
                return await other.ask(request, timeout_s=ASK_S)
            except SwarmError as error:
                refusal = error
        raise refusal

    def _manager(self) -> ManagerContext:
        manager = self._find_manager()
        if manager is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "this manager is still starting: repeat the request in a moment")
        return manager
