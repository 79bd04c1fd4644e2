"""How nodes learn from the leader what to do with volumes, and what it keeps of their answers."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from swarm.actors.context import ManagerContext
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.volumes.csi_controller import DriverVolumes
from swarm.actors.volumes.moves import VolumeMoves
from swarm.model.changes import Create
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import Move, Volume
from swarm.model.specs import DriverVolumeSpec
from swarm.model.states import ClaimStep, MoveStep
from swarm.model.volumes.csi import Claim, DriverCall, DriverVolume
from swarm.model.volumes.replicas import Copies, CopyRound, LostData, Recovery
from swarm.plan.volumes.csi.steps import Answer
from swarm.ports.clock import SystemClock
from swarm.runtime import Actor, Request, Subscribe, Turn, on, open_scope
from swarm.testing.doubles.local_store import LocalStoreActor
from swarm.wire.messages.csi_plugins import DriverTasks, FollowDriverTasks, ReportDriverAnswer, ReportVolumeReleased
from swarm.wire.messages.volume_moves import (
    FollowVolumeTasks,
    ReportCopyKept,
    ReportCopyUsed,
    ReportSetAside,
    ReportVolumeCopied,
    VolumeTasks,
)
from tests.plan.requests.world import World

LONG = "no " * 100_000


class Raft(Actor):
    @on(GetRaftStatus)
    def get(self, request: GetRaftStatus, turn: Turn[RaftStatusView]) -> RaftStatusView:
        return RaftStatusView(RaftId(1), "leader", 1, RaftId(1), 9, 9)


@pytest.mark.parametrize(
    ("kind", "follow", "nothing"),
    [
        (VolumeMoves, FollowVolumeTasks(), VolumeTasks(wants_report=True)),
        (DriverVolumes, FollowDriverTasks(), DriverTasks()),
    ],
)
async def test_a_node_with_nothing_to_do_hears_so_from_a_new_leader(
    kind: type[VolumeMoves | DriverVolumes], follow: Subscribe[Any], nothing: object, autojump_clock: Any
) -> None:
    """It may still copy for a move that has ended while it heard of no leader, over the data of running tasks."""
    world = World()
    async with open_scope("manager") as scope:
        store = await scope.start("store", lambda: LocalStoreActor(world.store))
        router = SimpleNamespace(incident=None)
        context = SimpleNamespace(
            store=store, raft=None, view=lambda: world.store, node_id="n", clock=None, router=router
        )
        moves = await scope.start("volume-moves", lambda: kind(cast(ManagerContext, context)))
        async with moves.stream(follow, window=1) as tasks:
            with trio.fail_after(1):
                assert await tasks.receive() == nothing
            with trio.fail_after(30):  # and that this leader is still there
                assert await tasks.receive() == nothing


def test_orders_for_a_node_that_has_already_closed_its_stream_are_dropped() -> None:
    router = SimpleNamespace(incident=None)
    context = SimpleNamespace(store=None, raft=None, view=None, node_id="n", clock=None, router=router)
    actor, sent = VolumeMoves(cast(ManagerContext, context)), []
    actor._add_follower(NodeId("n"), SimpleNamespace(on_close=lambda left: left(), offer=sent.append))
    actor._send(NodeId("n"), VolumeTasks())
    assert sent == []


@pytest.mark.parametrize(
    "report",
    [
        ReportDriverAnswer("disk", "ticket", Answer("INTERNAL", LONG)),
        ReportVolumeReleased("disk", LONG),
        ReportVolumeCopied("moving", "ticket", MoveStep.COPYING, LONG),
        ReportCopyKept("ticket", error=LONG),
        ReportCopyUsed("moment", LONG),
        ReportSetAside("lost", "", LONG),
    ],
    ids=lambda report: type(report).__name__,
)
async def test_managers_keep_the_beginning_of_a_long_error(report: Request[None]) -> None:
    world, node = World(), NodeId("n")
    claims = (Claim(node, "n", "n", ClaimStep.RELEASING),)
    disk = DriverVolume("1", DriverVolumeSpec("disk", "d"), claims=claims, call=DriverCall("ticket", node))
    lost = (LostData(node, "n", "old"),)
    volumes = (
        Volume("moving", move=Move(NodeId("other"), node, "ticket")),
        Volume("copied", copies=Copies(round=CopyRound(NodeId("other"), node, "ticket"))),
        Volume("recovering", copies=Copies(recovery=Recovery(node, "moment"))),
        Volume("lost", copies=Copies(lost=lost)),
    )
    world.apply(tuple(map(Create, (disk, *volumes))))
    async with open_scope("manager") as scope:
        store = await scope.start("store", lambda: LocalStoreActor(world.store))
        raft = await scope.start("raft", Raft)
        router = SimpleNamespace(incident=None)
        context = SimpleNamespace(
            store=store, raft=raft, view=lambda: world.store, node_id=node, clock=SystemClock(), router=router
        )
        kind = DriverVolumes if isinstance(report, ReportDriverAnswer | ReportVolumeReleased) else VolumeMoves
        actor = await scope.start("volumes", lambda: kind(cast(ManagerContext, context)))
        await actor.ask(report, timeout_s=5)
    kept = str([*world.store.volumes.all(), *world.store.volumes.of_drivers.all()])
    assert 4000 < kept.count("no ") * 3 < 5000
