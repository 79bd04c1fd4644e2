"""The actor `rebalancer`, on the leader: moves tasks to nodes that came late, on demand or by itself.

`plan/rebalance.py` decides, and the planners carry it out. Moves by themselves wait until nothing else moves, and this leader's
memory of them limits how many there are.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorsActor
from swarm.actors.control.slices import in_slices
from swarm.actors.store.messages import ProposeChanges
from swarm.model.changes import Change
from swarm.model.ids import ServiceId
from swarm.model.objects import Service
from swarm.model.store.view import StoreView
from swarm.plan.rebalance import HOUR_S, MOVES_MAX, Move, begin, call_off, first_moves, is_quiet, may_move, most_an_hour
from swarm.plan.requests.lookup import find_service
from swarm.plan.services.moves import is_sent_away
from swarm.runtime.actor import on
from swarm.runtime.errors import SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.rebalance import BeginMove, CallOffMove, PlanMoves

log = logging.getLogger(__name__)

SEARCH_S = 30.0
"""Seconds between two searches for a move that nobody has asked for."""
ASK_TIMEOUT_S = 20.0


class Rebalancer(OperatorsActor):
    """Runs for as long as this manager leads in `term`."""

    def __init__(self, manager: ManagerContext, term: int) -> None:
        super().__init__(manager)
        self._term = term
        self._moved: dict[ServiceId, list[float]] = {}
        """When tasks have moved by themselves in the last hour."""

    async def started(self) -> None:
        self.job(self._keep_moving)

    @on(PlanMoves)
    def plan(self, request: PlanMoves, turn: Turn[tuple[Move, ...]]) -> None:

        async def answer() -> tuple[Move, ...]:
            return await _wanted(await self._barrier(), request.service, MOVES_MAX)

        self.answer_in_job(turn, answer)

    @on(BeginMove)
    def begin_move(self, request: BeginMove, turn: Turn[Move | None]) -> None:

        async def act() -> Move | None:
            for move in await _wanted(await self._barrier(), request.service, 1):
                await self._propose(begin(move))
                return move
            return None

        self.answer_in_job(turn, act)

    @on(CallOffMove)
    def call_off_move(self, request: CallOffMove, turn: Turn[None]) -> None:
        """Let a task stay."""

        async def act() -> None:
            task = (await self._barrier()).task(request.task_id)
            if task is not None and is_sent_away(task):
                await self._propose(call_off(request.task_id, request.why))

        self.answer_in_job(turn, act)

    async def _propose(self, change: Change) -> None:
        await self._store.ask(ProposeChanges(((change,),), self._term), timeout_s=ASK_TIMEOUT_S)

    async def _keep_moving(self) -> None:
        while True:
            await trio.sleep(SEARCH_S)
            view = self._local()
            if view.cluster is None or not view.cluster.settings.rebalances or not is_quiet(view, self._clock.now()):
                continue
            now = self._clock.monotonic()
            self._moved = {id: [at for at in times if at > now - HOUR_S] for id, times in self._moved.items()}
            try:
                for move in await in_slices(first_moves(view, self._with_moves_left(view.services()), 1)):
                    self._moved.setdefault(move.service_id, []).append(now)
                    await self._propose(begin(move))
                    log.info("%s moves from %s to %s: %s", move.task_name, move.source, move.target, move.why)
            except SwarmError as error:
                log.info("no task moves now: %s", error.text)

    def _with_moves_left(self, services: Iterable[Service]) -> list[Service]:
        """The services that have not used up their moves of this hour."""
        return [
            service
            for service in services
            if may_move(service, is_named=False) and len(self._moved.get(service.id, ())) < most_an_hour(service)
        ]


async def _wanted(view: StoreView, name: str, most: int) -> tuple[Move, ...]:
    """The first moves of one service, or of all."""
    services = [find_service(view, name)] if name else view.services()
    return await in_slices(first_moves(view, services, most, is_named=bool(name)))
