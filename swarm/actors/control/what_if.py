"""Answers `swarm what-if`, as a part of the actor `control`. `plan/what_if/predict.py` decides."""

from __future__ import annotations

from attrs import evolve

from swarm.actors.control.requests import OperatorsActor
from swarm.actors.control.slices import in_slices
from swarm.model.ids import Ids
from swarm.model.objects import Node
from swarm.model.states import NodeState, Role
from swarm.model.store.view import StoreView
from swarm.plan.requests.lookup import find_node
from swarm.plan.what_if.predict import Happening, foresee, newcomers
from swarm.plan.what_if.results import Foresight
from swarm.runtime.actor import on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.what_if import Foresee

ADDED_MAX = 1_000
"""Machines that can be added in thought."""
TASKS_MAX = 10_000
"""Tasks in one answer, about 1 MiB."""


class ForesightApi(OperatorsActor):
    """Looks ahead on a copy of the state."""

    @on(Foresee)
    def foresee(self, request: Foresee, turn: Turn[Foresight]) -> None:
        """Say what would become of the tasks."""

        async def answer() -> Foresight:
            view = await self._barrier()
            happening = _happening(view, request, self._manager.entropy)
            happening = evolve(happening, loses_leader=self._me in happening.lost)
            slices = foresee(view.dump(), view.version, happening, self._clock.now(), self._manager.entropy)
            found = await in_slices(slices)
            return evolve(found, tasks=found.tasks[:TASKS_MAX], left_out=max(0, len(found.tasks) - TASKS_MAX))

        self.answer_in_job(turn, answer)


def _happening(view: StoreView, request: Foresee, ids: Ids) -> Happening:
    if not 0 <= request.added <= ADDED_MAX:
        raise SwarmError(
            ErrorCode.INVALID, f"{request.added} machines cannot be added: name a number from 1 to {ADDED_MAX}"
        )
    added: tuple[Node, ...] = ()
    if request.added:
        like = find_node(view, request.like) if request.like else _usual(view)
        taken = max((node.number for node in view.nodes()), default=0)
        added = newcomers(like, request.added, taken, ids)
    lost = frozenset([find_node(view, who).id for who in dict.fromkeys(request.lost)])
    drained = frozenset([find_node(view, who).id for who in dict.fromkeys(request.drained)])
    if not (lost or drained or added):
        raise SwarmError(
            ErrorCode.INVALID, "nothing happens: name nodes that are lost or drained, or a number of new ones"
        )
    return Happening(lost, drained, added)


def _usual(view: StoreView) -> Node:
    """The machine that a new one most likely resembles."""
    return max(
        view.nodes(),
        key=lambda node: (
            node.status.state is NodeState.READY,
            node.role is Role.WORKER,
            node.description.resources.memory_bytes,
            node.id,
        ),
    )
