"""Tests a node's directory reports, volume requests and task admission, with real files and a scripted leader."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar, cast

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

from swarm.actors.agent.tasks.volume_gate import NotAdmitted
from swarm.actors.volumes.node_directories import NodeDirectories
from swarm.actors.volumes.node_volumes import NodeVolumes
from swarm.executors.base import Workload
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import VolumeMovePhase
from swarm.model.volumes.markers import DirectoryRole, PromotionSource, VolumePromotion, start_generation
from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk import DiskVolumeStorage, FolderEngine
from swarm.ports.volumes.storage import VolumeError, VolumeStorage
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.transfer.messages import Done, Failure, FailureKind
from swarm.wire.messages import volume_moves as api

T = TypeVar("T")

SPEC = ServiceSpec("db", TaskSpec(ContainerSpec("image", mounts=(Mount("/data", "data"),))))
TASK = Workload(TaskId("task1"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("w1"), "w1", SPEC)
CREATE = api.PromotionRequest("data", start_generation("one"), VolumePromotion(PromotionSource.NEW))
LAST_PASS = api.VolumeMoveRequest("data", "t", VolumeMovePhase.LAST, "w2:1")
IDLE = api.VolumeRequests(wants_report=True)


class Node(FolderEngine):
    """A fake that acts as the engine, the transfer process and the leader."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.storage = DiskVolumeStorage(self)
        self.users: list[str] = []
        self.is_engine_down = False
        self.heard: list[Any] = []
        self.refusal: ErrorCode | None = None
        self.admissions: list[api.TaskAdmission] = []
        self.results: Callable[[], object] = Done
        self.attempts = 0
        self.directories = NodeDirectories(self, cast("Any", self), cast("Any", SimpleNamespace(now=lambda: 0.0)))
        self.volumes = NodeVolumes(self, cast("Any", self), self.directories)

    def list_consumers(self, volume: str) -> list[str]:
        return self.users

    async def run(self, procedure: Callable[[VolumeStorage], T]) -> T:
        await trio.lowlevel.checkpoint()
        if self.is_engine_down:
            raise VolumeError("the engine does not answer")
        return procedure(self.storage)

    async def ask_transfer(self, request: object) -> Any:
        self.attempts += 1
        return self.results()

    async def follow_leader(self, to: str, request: object, take: Any, *, window: int, on_disconnect: Any) -> None:
        self.take, self.left = take, on_disconnect
        await trio.sleep_forever()

    async def ask_leader(self, to: str, request: object, *, timeout_s: float) -> api.TaskAdmission | None:
        if self.refusal is not None:
            raise SwarmError(self.refusal, "no leader")
        self.heard.append(request)
        return self.admissions.pop(0) if isinstance(request, api.AdmitTask) else None

    async def listen(self, seconds: float, tasks: api.VolumeRequests | None = None) -> list[Any]:
        """Send `tasks` from the leader, and return the messages that the leader receives in the next `seconds`."""
        self.heard = []
        if tasks is not None:
            self.take(tasks)
        await trio.sleep(seconds)
        return self.heard


@pytest.fixture
async def node(tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock) -> Node:
    made = Node(tmp_path)
    nursery.start_soon(made.volumes.follow)
    await trio.sleep(0.01)
    return made


def list_roles(message: Any) -> list[DirectoryRole]:
    return [one.marker.role for one in message.directories]


async def test_directories_are_reported_to_new_leader_on_change_and_periodically(
    node: Node, autojump_clock: MockClock
) -> None:
    assert await node.listen(100, api.VolumeRequests()) == []
    assert await node.listen(0.01, IDLE) == [api.ReportDirectories(())]
    assert await node.listen(30, IDLE) == []
    assert await node.listen(30) == [api.ReportDirectories(())]
    node.create_volume("data", {})
    assert [list_roles(one) for one in await node.listen(11)] == [[DirectoryRole.UNMARKED]]
    node.left()
    assert len(await node.listen(0.01, IDLE)) == 1


async def test_failed_scan_reports_nothing_and_failed_report_is_retried(node: Node, autojump_clock: MockClock) -> None:
    node.is_engine_down = True
    assert await node.listen(100, IDLE) == []
    node.is_engine_down, node.refusal = False, ErrorCode.UNAVAILABLE
    await node.listen(5)
    node.refusal = None
    assert await node.listen(3) == [api.ReportDirectories(())]


async def test_directories_are_reported_before_request_result(node: Node, autojump_clock: MockClock) -> None:
    await node.listen(1, IDLE)
    node.create_volume("data", {})
    report, result = await node.listen(0.01, evolve(IDLE, tasks=(LAST_PASS,)))
    assert list_roles(report) == [DirectoryRole.UNMARKED] and result == api.ReportMoveStepDone(
        "data", "t", VolumeMovePhase.LAST
    )


async def test_failed_promotion_is_retried_and_failed_deletion_is_not(node: Node, autojump_clock: MockClock) -> None:
    adopt = evolve(CREATE, promotion=VolumePromotion(PromotionSource.UNMARKED))
    heard = await node.listen(0.01, evolve(IDLE, promotions=(adopt,)))
    assert api.ReportVolumeRequestFailed("volume data is not on this node", promotion=adopt) in heard
    node.create_volume("data", {})
    assert list_roles((await node.listen(2))[-1]) == [DirectoryRole.PRIMARY]
    heard = await node.listen(100, evolve(IDLE, deletions=(api.DirectoryDeletionRequest("data", "", "one"),)))
    (failure,) = [one for one in heard if isinstance(one, api.ReportVolumeRequestFailed)]
    assert "is marked as primary" in failure.error


@pytest.mark.parametrize("kind", [FailureKind.VOLUME_IN_USE, FailureKind.UNKNOWN_TOKEN])
async def test_expected_errors_are_retried_briefly_before_being_reported(
    kind: FailureKind, node: Node, autojump_clock: MockClock
) -> None:
    node.results = lambda: Failure(kind, "not yet")
    assert await node.listen(3, api.VolumeRequests(tasks=(LAST_PASS,))) == [] and node.attempts > 20
    assert await node.listen(10) == [api.ReportMoveStepDone("data", "t", VolumeMovePhase.LAST, "not yet")]


async def test_abandoned_replication_round_is_not_retried(node: Node, autojump_clock: MockClock) -> None:
    node.results = lambda: Failure(FailureKind.PAUSE_TOO_LONG, "too long")
    order = api.ReplicationRequest(("data",), "t", NodeId("w1"), source="w2:1")
    (report,) = await node.listen(300, api.VolumeRequests(copies=(order,)))
    assert report.is_given_up and report.error == "too long" and node.attempts == 1


async def test_admission_applies_promotions_and_retries_without_delay(node: Node, autojump_clock: MockClock) -> None:
    node.admissions = [api.TaskAdmission(promotions=(CREATE,)), api.TaskAdmission()]
    began = trio.current_time()
    await node.directories.admit(TASK, is_starting=True)
    assert [list_roles(one) for one in node.heard] == [[], [DirectoryRole.PRIMARY]] and trio.current_time() == began


async def test_admission_is_deferred_by_leader_refusal_no_leader_or_engine_outage(
    node: Node, autojump_clock: MockClock
) -> None:
    node.admissions = [api.TaskAdmission("volume data is on w2")]
    with pytest.raises(NotAdmitted, match=r"^volume data is on w2$"):
        await node.directories.admit(TASK, is_starting=False)
    node.refusal = ErrorCode.UNAVAILABLE
    with pytest.raises(NotAdmitted, match="no leader"):
        await node.directories.admit(TASK, is_starting=True)
    node.users = [TASK.name]
    await node.directories.admit(TASK, is_starting=True)  # the task started before the daemon restarted
    node.is_engine_down = True
    with pytest.raises(NotAdmitted, match="the engine does not answer"):
        await node.directories.admit(TASK, is_starting=False)
    await node.directories.admit(
        evolve(TASK, spec=ServiceSpec("web", TaskSpec(ContainerSpec("image")))), is_starting=True
    )


async def test_admission_waits_for_unknown_task_in_same_at_most_one_slot(node: Node, autojump_clock: MockClock) -> None:
    exclusive = evolve(TASK, spec=evolve(SPEC, at_most_one=True))
    node.users, node.admissions = ["db.1.newer"], [api.TaskAdmission()]
    with pytest.raises(NotAdmitted, match=r"waiting for container db\.1\.newer to stop"):
        await node.directories.admit(exclusive, is_starting=True)
    node.users = ["db.11.other", "dump.1.other"]
    await node.directories.admit(exclusive, is_starting=True)


async def test_admission_under_older_leader_rejects_only_superseded_directories(
    node: Node, autojump_clock: MockClock
) -> None:
    node.refusal = ErrorCode.INVALID
    node.create_volume("data", {})
    procedures.start_final_pass(node.storage, "data")
    procedures.finish_final_pass(node.storage, "data")
    await node.directories.admit(TASK, is_starting=True)
    procedures.supersede(node.storage, "data", "", "two")
    with pytest.raises(NotAdmitted, match="superseded on this node"):
        await node.directories.admit(TASK, is_starting=True)
