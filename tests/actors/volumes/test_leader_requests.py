"""Tests how nodes receive volume requests from the leader, and how much of their reports the leader stores."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from swarm.actors.context import ManagerContext
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.volumes.csi_controller import CsiController
from swarm.actors.volumes.moves import VolumeMoveCoordinator
from swarm.model.changes import Create
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import Volume, VolumeMove
from swarm.model.specs import CsiVolumeSpec
from swarm.model.states import CsiClaimPhase, VolumeMovePhase
from swarm.model.volumes.csi import CsiCall, CsiClaim, CsiVolume
from swarm.model.volumes.replicas import LostVolumeData, ReplicationRound, ReplicationState, VolumeFailover
from swarm.plan.volumes.csi.steps import CsiCallResult
from swarm.ports.clock import SystemClock
from swarm.runtime import Actor, Request, Subscribe, Turn, handles, open_scope
from swarm.testing.doubles.local_store import LocalStoreActor
from swarm.wire.messages.csi_plugins import CsiAssignments, FollowCsiAssignments, ReportCsiResult, ReportVolumeReleased
from swarm.wire.messages.volume_moves import (
    FollowVolumeRequests,
    ReportMoveStepDone,
    ReportReplicaFailover,
    ReportReplicaStored,
    ReportVolumeQuarantined,
    VolumeRequests,
)
from tests.plan.requests.world import World

LONG = "no " * 100_000


class Raft(Actor):
    @handles(GetRaftStatus)
    def get(self, request: GetRaftStatus, turn: Turn[RaftStatusView]) -> RaftStatusView:
        return RaftStatusView(RaftId(1), "leader", 1, RaftId(1), 9, 9)


@pytest.mark.parametrize(
    ("kind", "follow", "nothing"),
    [
        (VolumeMoveCoordinator, FollowVolumeRequests(), VolumeRequests(wants_report=True, wants_data_mounts=True)),
        (CsiController, FollowCsiAssignments(), CsiAssignments()),
    ],
)
async def test_new_leader_sends_empty_task_list_to_idle_node(
    kind: type[VolumeMoveCoordinator | CsiController], follow: Subscribe[Any], nothing: object, autojump_clock: Any
) -> None:
    """The node may still be copying for a move that ended while it had no leader, and would overwrite the data of
    running tasks.
    """
    world = World()
    async with open_scope("manager") as scope:
        store = await scope.start("store", lambda: LocalStoreActor(world.store))
        router = SimpleNamespace(report_bug=None)
        context = SimpleNamespace(
            store=store, raft=None, view=lambda: world.store, node_id="n", clock=SystemClock(), router=router
        )
        moves = await scope.start("volume-moves", lambda: kind(cast(ManagerContext, context)))
        async with moves.stream(follow, window=1) as tasks:
            with trio.fail_after(1):
                assert await tasks.receive() == nothing
            with trio.fail_after(30):  # the leader repeats the list as a keepalive
                assert await tasks.receive() == nothing


def test_requests_for_node_with_closed_stream_are_dropped() -> None:
    router = SimpleNamespace(report_bug=None)
    context = SimpleNamespace(store=None, raft=None, view=None, node_id="n", clock=SystemClock(), router=router)
    actor, sent = VolumeMoveCoordinator(cast(ManagerContext, context)), []
    actor._add_follower(NodeId("n"), SimpleNamespace(on_close=lambda left: left(), offer=sent.append))
    actor._send_work_list(NodeId("n"), VolumeRequests())
    assert sent == []


@pytest.mark.parametrize(
    "report",
    [
        ReportCsiResult("disk", "ticket", CsiCallResult("INTERNAL", LONG)),
        ReportVolumeReleased("disk", LONG),
        ReportMoveStepDone("moving", "ticket", VolumeMovePhase.COPYING, LONG),
        ReportReplicaStored("ticket", error=LONG),
        ReportReplicaFailover("moment", LONG),
        ReportVolumeQuarantined("lost", "", LONG),
    ],
    ids=lambda report: type(report).__name__,
)
async def test_long_reported_error_is_truncated(report: Request[None]) -> None:
    world, node = World(), NodeId("n")
    claims = (CsiClaim(node, "n", "n", CsiClaimPhase.RELEASING),)
    disk = CsiVolume("1", CsiVolumeSpec("disk", "d"), claims=claims, call=CsiCall("ticket", node))
    lost = (LostVolumeData(node, "n", "old"),)
    volumes = (
        Volume("moving", move=VolumeMove(NodeId("other"), node, "ticket")),
        Volume("copied", copies=ReplicationState(round=ReplicationRound(NodeId("other"), node, "ticket"))),
        Volume("recovering", copies=ReplicationState(recovery=VolumeFailover(node, "moment"))),
        Volume("lost", copies=ReplicationState(lost=lost)),
    )
    world.apply(tuple(map(Create, (disk, *volumes))))
    async with open_scope("manager") as scope:
        store = await scope.start("store", lambda: LocalStoreActor(world.store))
        raft = await scope.start("raft", Raft)
        router = SimpleNamespace(report_bug=None)
        context = SimpleNamespace(
            store=store, raft=raft, view=lambda: world.store, node_id=node, clock=SystemClock(), router=router
        )
        kind = CsiController if isinstance(report, ReportCsiResult | ReportVolumeReleased) else VolumeMoveCoordinator
        actor = await scope.start("volumes", lambda: kind(cast(ManagerContext, context)))
        await actor.ask(report, timeout_s=5)
    kept = str([*world.store.volumes.all(), *world.store.volumes.of_drivers.all()])
    assert 4000 < kept.count("no ") * 3 < 5000
