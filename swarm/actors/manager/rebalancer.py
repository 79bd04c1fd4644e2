"""Implements the leader's `rebalancer` actor, which moves tasks to nodes that became available after the tasks were
placed. Moves happen on request or automatically.

`plan/rebalance.py` decides on the moves, and the planners carry them out. Automatic moves wait until nothing else is
moving, and are rate-limited by a history in this leader's memory.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.control.slices import run_in_slices
from swarm.actors.store.messages import ProposeChanges
from swarm.model.changes import Change
from swarm.model.ids import ServiceId
from swarm.model.objects import Service
from swarm.model.store.view import StoreView
from swarm.plan.rebalance import (
    HOUR_S,
    REBALANCE_MOVES_MAX,
    TaskMove,
    can_rebalance,
    cancel_task_move,
    compute_hourly_move_limit,
    find_rebalance_moves,
    is_cluster_stable,
    start_task_move,
)
from swarm.plan.requests.lookup import find_service
from swarm.plan.services.moves import is_marked_for_rebalance
from swarm.runtime.actor import handles
from swarm.runtime.errors import SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.rebalance import CancelTaskMove, PlanRebalance, StartTaskMove

log = logging.getLogger(__name__)

REBALANCE_INTERVAL_S = 30.0
"""Seconds between searches for an automatic move."""
STORE_REQUEST_TIMEOUT_S = 20.0


class Rebalancer(OperatorApiActor):
    """The `rebalancer` actor, which runs for as long as this manager is the leader in `term`."""

    def __init__(self, manager: ManagerContext, term: int) -> None:
        super().__init__(manager)
        self._term = term
        self._move_times: dict[ServiceId, list[float]] = {}
        """The times of each service's automatic moves in the last hour."""

    async def on_start(self) -> None:
        self.job(self._run_automatic_moves)

    @handles(PlanRebalance)
    def plan(self, request: PlanRebalance, turn: Turn[tuple[TaskMove, ...]]) -> None:

        async def build_reply() -> tuple[TaskMove, ...]:
            return await _plan_moves(await self._read_latest_view(), request.service, REBALANCE_MOVES_MAX)

        self.answer_in_job(turn, build_reply)

    @handles(StartTaskMove)
    def begin_move(self, request: StartTaskMove, turn: Turn[TaskMove | None]) -> None:

        async def start_and_commit() -> TaskMove | None:
            for move in await _plan_moves(await self._read_latest_view(), request.service, 1):
                await self._propose(start_task_move(move))
                return move
            return None

        self.answer_in_job(turn, start_and_commit)

    @handles(CancelTaskMove)
    def cancel_move(self, request: CancelTaskMove, turn: Turn[None]) -> None:
        """Cancel a task's pending move, so that the task stays on its node."""

        async def cancel_and_commit() -> None:
            task = (await self._read_latest_view()).task(request.task_id)
            if task is not None and is_marked_for_rebalance(task):
                await self._propose(cancel_task_move(request.task_id, request.why))

        self.answer_in_job(turn, cancel_and_commit)

    async def _propose(self, change: Change) -> None:
        await self._store.ask(ProposeChanges(((change,),), self._term), timeout_s=STORE_REQUEST_TIMEOUT_S)

    async def _run_automatic_moves(self) -> None:
        while True:
            await trio.sleep(REBALANCE_INTERVAL_S)
            view = self._local_view()
            if (
                view.cluster is None
                or not view.cluster.settings.rebalances
                or not is_cluster_stable(view, self._clock.now())
            ):
                continue
            now = self._clock.monotonic()
            self._move_times = {
                id: [moved_at for moved_at in times if moved_at > now - HOUR_S]
                for id, times in self._move_times.items()
            }
            try:
                for move in await run_in_slices(
                    find_rebalance_moves(view, self._list_movable_services(view.services()), 1)
                ):
                    self._move_times.setdefault(move.service_id, []).append(now)
                    await self._propose(start_task_move(move))
                    log.info("moving task %s from %s to %s: %s", move.task_name, move.source, move.target, move.why)
            except SwarmError as error:
                log.info("could not move a task: %s", error.text)

    def _list_movable_services(self, services: Iterable[Service]) -> list[Service]:
        """Return the services that may be moved automatically and have not reached their hourly limit."""
        return [
            service
            for service in services
            if can_rebalance(service, is_named=False)
            and len(self._move_times.get(service.id, ())) < compute_hourly_move_limit(service)
        ]


async def _plan_moves(view: StoreView, service_name: str, moves_max: int) -> tuple[TaskMove, ...]:
    """Return up to `moves_max` moves for the named service, or for all services if `service_name` is empty."""
    services = [find_service(view, service_name)] if service_name else view.services()
    return await run_in_slices(find_rebalance_moves(view, services, moves_max, is_named=bool(service_name)))
