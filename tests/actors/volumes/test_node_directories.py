"""A node's reports, orders and start gate, with real files and a scripted leader."""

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
from swarm.model.states import MoveStep
from swarm.model.volumes.markers import DirectoryRole, Promotion, PromotionSource, start_generation
from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk import DiskVolumeStorage, FolderEngine
from swarm.ports.volumes.storage import VolumeError, VolumeStorage
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.transfer.messages import Done, Failure, FailureKind
from swarm.wire.messages import volume_moves as api

T = TypeVar("T")

SPEC = ServiceSpec("db", TaskSpec(ContainerSpec("image", mounts=(Mount("/data", "data"),))))
TASK = Workload(TaskId("task1"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("w1"), "w1", SPEC)
CREATE = api.PromoteTask("data", start_generation("one"), Promotion(PromotionSource.NEW))
LAST_PASS = api.VolumeTask("data", "t", MoveStep.LAST, "w2:1")
IDLE = api.VolumeTasks(wants_report=True)


class Node(FolderEngine):
    """Plays the engine, the transfer process and the leader."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.storage = DiskVolumeStorage(self)
        self.users: list[str] = []
        self.is_engine_down = False
        self.heard: list[Any] = []
        self.refusal: ErrorCode | None = None
        self.admissions: list[api.Admission] = []
        self.results: Callable[[], object] = Done
        self.attempts = 0
        self.directories = NodeDirectories(self, cast("Any", self), cast("Any", SimpleNamespace(now=lambda: 0.0)))
        self.volumes = NodeVolumes(self, cast("Any", self), self.directories)

    def list_users(self, volume: str) -> list[str]:
        return self.users

    async def run(self, procedure: Callable[[VolumeStorage], T]) -> T:
        await trio.lowlevel.checkpoint()
        if self.is_engine_down:
            raise VolumeError("the engine does not answer")
        return procedure(self.storage)

    async def ask_transfer(self, request: object) -> Any:
        self.attempts += 1
        return self.results()

    async def follow_leader(self, to: str, request: object, take: Any, *, window: int, left: Any) -> None:
        self.take, self.left = take, left
        await trio.sleep_forever()

    async def ask_leader(self, to: str, request: object, *, timeout_s: float) -> api.Admission | None:
        if self.refusal is not None:
            raise SwarmError(self.refusal, "no leader")
        self.heard.append(request)
        return self.admissions.pop(0) if isinstance(request, api.AdmitTask) else None

    async def listen(self, seconds: float, tasks: api.VolumeTasks | None = None) -> list[Any]:
        """Return what the leader hears in this time, after it has sent `tasks`."""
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


async def test_directories_are_reported_to_each_leader_on_change_and_regularly(
    node: Node, autojump_clock: MockClock
) -> None:
    assert await node.listen(100, api.VolumeTasks()) == []
    assert await node.listen(0.01, IDLE) == [api.ReportDirectories(())]
    assert await node.listen(30, IDLE) == []
    assert await node.listen(30) == [api.ReportDirectories(())]
    node.create_volume("data", {})
    assert [list_roles(one) for one in await node.listen(11)] == [[DirectoryRole.UNMARKED]]
    node.left()
    assert len(await node.listen(0.01, IDLE)) == 1


async def test_failed_scan_reports_nothing_and_failed_report_is_repeated(node: Node, autojump_clock: MockClock) -> None:
    node.is_engine_down = True
    assert await node.listen(100, IDLE) == []
    node.is_engine_down, node.refusal = False, ErrorCode.UNAVAILABLE
    await node.listen(5)
    node.refusal = None
    assert await node.listen(3) == [api.ReportDirectories(())]


async def test_directories_precede_the_result_of_an_order(node: Node, autojump_clock: MockClock) -> None:
    await node.listen(1, IDLE)
    node.create_volume("data", {})
    report, result = await node.listen(0.01, evolve(IDLE, tasks=(LAST_PASS,)))
    assert list_roles(report) == [DirectoryRole.UNMARKED] and result == api.ReportVolumeCopied(
        "data", "t", MoveStep.LAST
    )


async def test_failed_promotion_is_retried_and_failed_deletion_is_not(node: Node, autojump_clock: MockClock) -> None:
    adopt = evolve(CREATE, promotion=Promotion(PromotionSource.UNMARKED))
    heard = await node.listen(0.01, evolve(IDLE, promotions=(adopt,)))
    assert api.ReportOrderFailed("volume data is not on this node", promotion=adopt) in heard
    node.create_volume("data", {})
    assert list_roles((await node.listen(2))[-1]) == [DirectoryRole.PRIMARY]
    heard = await node.listen(100, evolve(IDLE, deletions=(api.DeleteTask("data", "", "one"),)))
    (failure,) = [one for one in heard if isinstance(one, api.ReportOrderFailed)]
    assert "is a primary" in failure.error


@pytest.mark.parametrize("kind", [FailureKind.VOLUME_IN_USE, FailureKind.UNKNOWN_TOKEN])
async def test_expected_errors_are_retried_quietly_for_some_seconds(
    kind: FailureKind, node: Node, autojump_clock: MockClock
) -> None:
    node.results = lambda: Failure(kind, "not yet")
    assert await node.listen(3, api.VolumeTasks(tasks=(LAST_PASS,))) == [] and node.attempts > 20
    assert await node.listen(10) == [api.ReportVolumeCopied("data", "t", MoveStep.LAST, "not yet")]


async def test_round_that_was_given_up_is_not_retried(node: Node, autojump_clock: MockClock) -> None:
    node.results = lambda: Failure(FailureKind.PAUSE_TOO_LONG, "too long")
    order = api.CopyTask(("data",), "t", NodeId("w1"), source="w2:1")
    (report,) = await node.listen(300, api.VolumeTasks(copies=(order,)))
    assert report.is_given_up and report.error == "too long" and node.attempts == 1


async def test_gate_carries_out_promotions_and_asks_again_without_delay(node: Node, autojump_clock: MockClock) -> None:
    node.admissions = [api.Admission(promotions=(CREATE,)), api.Admission()]
    began = trio.current_time()
    await node.directories.admit(TASK, is_starting=True)
    assert [list_roles(one) for one in node.heard] == [[], [DirectoryRole.PRIMARY]] and trio.current_time() == began


async def test_gate_waits_for_a_reason_a_leader_or_the_engine(node: Node, autojump_clock: MockClock) -> None:
    node.admissions = [api.Admission("volume data is on w2")]
    with pytest.raises(NotAdmitted, match=r"^volume data is on w2$"):
        await node.directories.admit(TASK, is_starting=False)
    node.refusal = ErrorCode.UNAVAILABLE
    with pytest.raises(NotAdmitted, match="no leader"):
        await node.directories.admit(TASK, is_starting=True)
    node.users = [TASK.name]
    await node.directories.admit(TASK, is_starting=True)  # it has started before the daemon restarted
    node.is_engine_down = True
    with pytest.raises(NotAdmitted, match="the engine does not answer"):
        await node.directories.admit(TASK, is_starting=False)
    await node.directories.admit(
        evolve(TASK, spec=ServiceSpec("web", TaskSpec(ContainerSpec("image")))), is_starting=True
    )


async def test_gate_waits_for_an_unknown_task_of_the_same_at_most_one_slot(
    node: Node, autojump_clock: MockClock
) -> None:
    exclusive = evolve(TASK, spec=evolve(SPEC, at_most_one=True))
    node.users, node.admissions = ["db.1.newer"], [api.Admission()]
    with pytest.raises(NotAdmitted, match=r"waiting for db\.1\.newer to stop"):
        await node.directories.admit(exclusive, is_starting=True)
    node.users = ["db.11.other", "dump.1.other"]
    await node.directories.admit(exclusive, is_starting=True)


async def test_gate_refuses_only_marked_leftovers_under_an_older_leader(node: Node, autojump_clock: MockClock) -> None:
    node.refusal = ErrorCode.INVALID
    node.create_volume("data", {})
    procedures.begin_last_pass(node.storage, "data")
    procedures.end_last_pass(node.storage, "data")
    await node.directories.admit(TASK, is_starting=True)
    procedures.supersede(node.storage, "data", "", "two")
    with pytest.raises(NotAdmitted, match="is superseded on this node"):
        await node.directories.admit(TASK, is_starting=True)
