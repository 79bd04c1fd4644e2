"""Implements the `drills` actor, which runs on every node. For `swarm drill`, the actor either freezes this host or
measures the effect of freezing another host.

Whichever manager receives the request, the drill is run by a manager that is not frozen, since a frozen host cannot
measure anything. That manager keeps the latest reports in memory. The frozen host resumes on its own, even if no
manager is left.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import TypeVar

import trio

from swarm.actors.agent.task_access import ListLocalTasks
from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.control.slices import run_in_slices
from swarm.actors.node_calls import (
    OUTCOME_UNKNOWN_CODES,
    NodeNotConnected,
    ask_node,
)
from swarm.actors.store.messages import ReadBarrier
from swarm.ca.identity import PeerRole
from swarm.model.ids import NodeId, Version
from swarm.model.objects import StoreObject
from swarm.model.states import NodeState
from swarm.plan.drills import DrillReport, DrillTracker, describe_quorum_loss, list_drill_blockers
from swarm.plan.formatting import format_list
from swarm.plan.members.quorum import list_node_obstacles
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.turn import Turn
from swarm.wire.messages.drills import FreezeNode, GetDrill, StartDrill

R = TypeVar("R")

DRILL_DURATION_MIN_S = 5.0
DRILL_DURATION_MAX_S = 600.0
REQUEST_TIMEOUT_S = 10.0
SAMPLE_INTERVAL_S = 0.1
READ_BARRIER_TIMEOUT_S = 30.0
"""The timeout for a read barrier, in seconds, which is longer than any election. After a timeout the barrier is
retried, and the wait still counts toward the same leaderless period.
"""
RECOVERY_TIMEOUT_S = 120.0
"""Seconds to wait for the node to become ready again after it resumes."""
STORED_REPORTS_MAX = 20


class Drills(Actor):
    """The actor that serves the requests in `wire/messages/drills.py`."""

    def __init__(self, node: NodeContext, find_manager: Callable[[], ManagerContext | None]) -> None:
        self._node = node
        self._find_manager = find_manager
        self._reports: OrderedDict[str, DrillReport] = OrderedDict()
        self._drill_lock = trio.Lock()
        """The lock that is held while this manager runs a drill."""

    # --- freezing a host ---------------------------------------------------------------------------------------------
    @handles(FreezeNode)
    def handle_freeze(self, request: FreezeNode, turn: Turn[None]) -> None:
        """Freeze this host, or forward the request to a node that is connected to this manager."""
        self.answer_in_job(turn, self._freeze, request)

    async def _freeze(self, request: FreezeNode) -> None:
        if request.node_id == self._node.node_id:
            agent = self._node.router.find_local_actor("agent")
            tasks = [] if agent is None else await agent.ask(ListLocalTasks(), timeout_s=REQUEST_TIMEOUT_S)
            processes = [task.status.pid for _, task in tasks if task.status.pid]
            self._node.ports.freeze_processes(processes, min(request.seconds, DRILL_DURATION_MAX_S))
            return
        await ask_node(self._node, request.node_id, request, timeout_s=REQUEST_TIMEOUT_S, is_last_hop=True)

    # --- running a drill ---------------------------------------------------------------------------------------------
    @handles(StartDrill)
    def start(self, request: StartDrill, turn: Turn[str]) -> None:
        """Start a drill, unless the cluster is already degraded."""
        self.answer_in_job(turn, self._start_drill, request)

    async def _start_drill(self, request: StartDrill) -> str:
        manager = self._require_manager()
        if not DRILL_DURATION_MIN_S <= request.seconds <= DRILL_DURATION_MAX_S:
            text = f"a drill must last between {DRILL_DURATION_MIN_S:g} and {DRILL_DURATION_MAX_S:g} seconds"
            raise SwarmError(ErrorCode.INVALID, text)
        # A manager cannot measure its own freeze, so hand the drill to another one.
        if request.node_id == self._node.node_id and not request.is_tried:
            return await self._ask_other_managers(manager, request)
        view = await manager.store.ask(ReadBarrier(), timeout_s=REQUEST_TIMEOUT_S)
        node = view.node(request.node_id)
        if node is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"there is no node {request.node_id}")
        if reason := describe_quorum_loss(view, node):
            raise SwarmError(ErrorCode.PRECONDITION, reason)
        if blockers := list_drill_blockers(view):
            text = f"cannot start a drill while the cluster is already degraded: {'; '.join(blockers)}"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "run `swarm doctor` for suggested fixes"})
        if obstacle := next(list_node_obstacles(view, [node.id], manager.clock.now()), None):
            hint = f"run `swarm svc why {obstacle.service}`"
            raise SwarmError(ErrorCode.PRECONDITION, f"cannot start a drill: {obstacle.text}", {"hint": hint})
        if not request.accepts_data_loss:
            await self._check_no_data_loss(manager, view.dump(), view.version, node.id)
        if self._drill_lock.locked():
            raise SwarmError(ErrorCode.PRECONDITION, "another drill is in progress")
        if request.is_tried:
            return ""
        async with self._drill_lock:
            await self._request_freeze(FreezeNode(request.node_id, request.seconds))
            # Take the baseline from the current state, not from the state at the time of the checks.
            id, course = (
                self._node.entropy.new(),
                DrillTracker.start_tracking(view, request.node_id, trio.current_time()),
            )
        self.job(self._monitor_drill, manager, id, course, request.seconds)
        return id

    async def _check_no_data_loss(
        self, manager: ManagerContext, objects: Iterable[StoreObject], version: Version, node_id: NodeId
    ) -> None:
        """Raise PRECONDITION if losing the node would restart a service with stale or empty volume data.

        The check applies however short the drill is, because the node may take longer than that to reconnect, and a
        failover is not undone when the node returns.
        """
        from swarm.plan.what_if.predict import (  # imported lazily: it loads all planners, which workers never need
            WhatIfScenario,
            predict_scenario,
        )

        happening = WhatIfScenario(lost=frozenset({node_id}))
        forecast = await run_in_slices(
            predict_scenario(objects, version, happening, manager.clock.now(), manager.entropy)
        )
        if losses := forecast.describe_data_loss():
            hint = "run the drill on another node, or add --accept-data-loss"
            raise SwarmError(
                ErrorCode.PRECONDITION, f"the drill would lose data: {format_list(losses)}", {"hint": hint}
            )

    async def _request_freeze(self, request: FreezeNode) -> None:
        try:
            await ask_node(self._node, request.node_id, request, timeout_s=REQUEST_TIMEOUT_S)
        except NodeNotConnected:
            raise SwarmError(ErrorCode.UNAVAILABLE, f"no manager is connected to node {request.node_id}") from None

    async def _monitor_drill(self, manager: ManagerContext, id: str, tracker: DrillTracker, seconds: float) -> None:
        """Sample the cluster's state until the frozen node is ready again, then store the final report."""
        until = tracker.began + seconds
        async with self._drill_lock, trio.open_nursery() as nursery:
            nursery.start_soon(self._measure_leaderless_time, manager, tracker)
            while (now := trio.current_time()) < until:
                tracker.observe(manager.view(), now)
                self._store_report(id, tracker.report(now))
                await trio.sleep(SAMPLE_INTERVAL_S)
            tracker.end(now)
            measured, back_s = tracker.report(now), None
            while back_s is None and trio.current_time() < until + RECOVERY_TIMEOUT_S:
                await trio.sleep(SAMPLE_INTERVAL_S)
                node = manager.view().node(tracker.node_id)
                if node is not None and node.status.state is NodeState.READY:
                    back_s = trio.current_time() - until
            nursery.cancel_scope.cancel()
        self._store_report(id, DrillReport(
            measured.node, seconds, tracker.leaderless_s, measured.noticed_s, back_s, measured.services, True
        ))  # fmt: skip

    async def _measure_leaderless_time(self, manager: ManagerContext, tracker: DrillTracker) -> None:
        """Measure the longest leaderless period by repeating read barriers, which only a leader with a quorum can complete."""
        last = trio.current_time()
        while True:
            try:
                await manager.store.ask(ReadBarrier(), timeout_s=READ_BARRIER_TIMEOUT_S)
            except SwarmError:
                pass
            else:
                now = trio.current_time()
                tracker.leaderless_s = max(tracker.leaderless_s, now - last - SAMPLE_INTERVAL_S)
                last = now
            await trio.sleep(SAMPLE_INTERVAL_S)

    def _store_report(self, id: str, report: DrillReport) -> None:
        self._reports[id] = report
        if len(self._reports) > STORED_REPORTS_MAX:
            self._reports.popitem(last=False)

    @handles(GetDrill)
    def handle_get_drill(self, request: GetDrill, turn: Turn[DrillReport]) -> None:
        """Reply with a drill's report, fetching it from another manager if necessary."""
        report = self._reports.get(request.id)
        # Do not forward a request that another manager has already forwarded.
        if report is None and turn.caller.role == PeerRole.MANAGER.value:
            raise SwarmError(ErrorCode.NOT_FOUND, "this manager has no report for the requested drill")
        self.answer_in_job(turn, self._find_report, request, report)

    async def _find_report(self, request: GetDrill, local_report: DrillReport | None) -> DrillReport:
        return (
            local_report
            if local_report is not None
            else await self._ask_other_managers(self._require_manager(), request)
        )

    async def _ask_other_managers(self, manager: ManagerContext, request: Request[R]) -> R:
        """Send the request to the other managers in turn, and return the first successful reply."""
        refusal = SwarmError(ErrorCode.PRECONDITION, "no other manager is available to monitor the drill")
        for other in manager.node.list_manager_actors("drills"):
            try:
                return await other.ask(request, timeout_s=REQUEST_TIMEOUT_S)
            except SwarmError as error:
                if isinstance(request, StartDrill) and error.code in OUTCOME_UNKNOWN_CODES:
                    raise  # the next manager might freeze this node a second time
                refusal = error
        raise refusal

    def _require_manager(self) -> ManagerContext:
        manager = self._find_manager()
        if manager is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "this manager is still starting; try again in a moment")
        return manager
