"""Task moves that operators request to rebalance a service."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.manager.rebalancer import Rebalancer
from swarm.model.changes import Create
from swarm.model.ids import NodeId, RevisionNumber, Slot, TaskId
from swarm.model.objects import NodeStatus, Task, TaskStatus
from swarm.model.specs import Replicated
from swarm.model.states import NodeState, TaskState
from swarm.plan.services.moves import is_marked_for_rebalance
from swarm.runtime import SwarmError, open_scope
from swarm.testing.doubles.local_store import LocalStoreActor
from swarm.wire.messages.rebalance import PlanRebalance, StartTaskMove
from tests.plan.requests.world import World, web


async def test_moves_are_planned_and_the_first_one_starts(autojump_clock: Any) -> None:
    world = World()
    for name in ("old", "late"):
        world.node(name, status=NodeStatus(NodeState.READY))
    old = next(node.id for node in world.store.nodes() if node.description.hostname == "old")
    service = world.service(evolve(web(), mode=Replicated(4)))
    for slot in range(1, 5):
        task = Task(
            TaskId(f"t{slot}"), service, RevisionNumber(1), Slot(slot), old, status=TaskStatus(TaskState.RUNNING)
        )
        world.apply((Create(task),))
    async with open_scope("leader") as scope:
        store = LocalStoreActor(world.store)
        context: Any = SimpleNamespace(
            store=await scope.start("store", lambda: store), raft=None, view=lambda: world.store, node_id=NodeId("n"),
            clock=None, router=SimpleNamespace(report_bug=None),
        )  # fmt: skip
        ref = await scope.start("rebalancer", lambda: Rebalancer(cast(ManagerContext, context), 1))
        planned = await ref.ask(PlanRebalance("web"), timeout_s=1)
        assert [(move.source, move.target) for move in planned] == [("old", "late")] * 2
        assert await ref.ask(StartTaskMove(""), timeout_s=1) == planned[0]
        moving = world.store.task(planned[0].task_id)
        assert moving is not None and is_marked_for_rebalance(moving)
        with pytest.raises(SwarmError, match="no service"):
            await ref.ask(PlanRebalance("other"), timeout_s=1)
