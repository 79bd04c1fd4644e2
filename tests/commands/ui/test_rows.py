"""Tests for the state text and severity that the web UI and `swarm top` show for services, tasks and nodes."""

from __future__ import annotations

import json

import pytest
from attrs import evolve

from swarm.commands.ui.live_rows import LiveRows, build_changes_document
from swarm.commands.ui.rows import (
    EXPLANATION_GROUPS_MAX,
    TASK_NAMES_SHOWN_MAX,
    NodeRow,
    ServiceRow,
    Tone,
    build_event_row,
    build_release_row,
    build_task_row,
    group_explanations,
)
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Node, NodeStatus, Service, Task, TaskStatus, UpdateStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import CronSchedule, NodeDescription, NodeSpec, ProcessSpec, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.stacks import Release, ReleaseKind, ReleasePhase, ReleaseResult
from swarm.model.states import Availability, NodeState, Role, TaskState, UpdateState
from swarm.plan.cluster_events import ClusterEvent, EventSubject
from swarm.wire.messages.control import NodeView, ServiceExplanation, ServiceView, SlotExplanation, TaskView
from swarm.wire.messages.overview import STORAGE_ID_PREFIX, ClusterChanges, ReleaseSummary

SPEC = ServiceSpec("web", TaskSpec(ProcessSpec(("sleep", "9"))))
SERVICE = ServiceView(Service(ServiceId("s"), SPEC), running=3, desired=3)
TASK = TaskView(Task(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1)), "web", "a", name="web.1")
READY = NodeView(
    Node(NodeId("n"), role=Role.MANAGER, description=NodeDescription("a"), status=NodeStatus(NodeState.READY)),
    reachable=True,
)


def build_service_row(view: ServiceView, *, is_failing: bool = False) -> ServiceRow:
    """Return the row for a service from a leader that sends no conditions."""
    return LiveRows().apply(ClusterChanges(services=(view,), failing=("s",) if is_failing else ())).services[0]


def build_node_row(view: NodeView) -> NodeRow:
    return LiveRows().apply(ClusterChanges((view,))).nodes[0]


def make_updating_service(state: UpdateState) -> ServiceView:
    return evolve(SERVICE, service=evolve(SERVICE.service, update_status=UpdateStatus(state, total=3)))


@pytest.mark.parametrize(
    ("view", "tone", "state"),
    [
        (SERVICE, Tone.GOOD, "running"),
        (evolve(SERVICE, running=1), Tone.WAITING, "2 missing"),
        (evolve(SERVICE, running=1, completed=1), Tone.WAITING, "1 missing"),
        (evolve(SERVICE, running=0), Tone.BAD, "down"),
        (evolve(SERVICE, running=0, completed=1), Tone.BAD, "down"),
        (evolve(make_updating_service(UpdateState.PAUSED), running=0), Tone.BAD, "down, update paused"),
        (evolve(SERVICE, running=0, completed=3), Tone.IDLE, "completed"),
        (evolve(SERVICE, running=0, desired=0), Tone.IDLE, "stopped"),
        (evolve(SERVICE, set_aside="a bug"), Tone.BAD, "quarantined"),
        (make_updating_service(UpdateState.UPDATING), Tone.BUSY, "updating"),
        (make_updating_service(UpdateState.ROLLBACK_STARTED), Tone.BUSY, "rolling back"),
        (make_updating_service(UpdateState.PAUSED), Tone.BAD, "update paused"),
        (make_updating_service(UpdateState.COMPLETED), Tone.GOOD, "running"),
    ],
)
def test_service_row_state_and_tone(view: ServiceView, tone: Tone, state: str) -> None:
    row = build_service_row(view)
    assert (row.tone, row.state) == (tone, state)
    assert row.is_outage == state.startswith("down")
    assert row.update_total == (3 if tone is Tone.BUSY else 0)


def test_crash_looping_service_is_shown_as_failing_between_failures() -> None:
    for running, state in ((0, "down, keeps failing"), (3, "keeps failing")):
        row = build_service_row(evolve(SERVICE, running=running), is_failing=True)
        assert (row.tone, row.state) == (Tone.BAD, state)
    assert build_service_row(evolve(SERVICE, running=0, desired=0), is_failing=True).state == "stopped"


def test_update_does_not_hide_an_outage() -> None:
    row = build_service_row(evolve(make_updating_service(UpdateState.UPDATING), running=0))
    assert (row.tone, row.state, row.is_outage) == (Tone.BAD, "down, updating", True)


def test_job_that_waits_for_its_schedule_or_for_a_node_is_no_outage() -> None:
    job = evolve(SERVICE.service, spec=evolve(SPEC, mode=ReplicatedJob(), schedule=CronSchedule("0 3 * * *")))
    rows = [build_service_row(ServiceView(job, 0, desired)) for desired in (0, 1)]
    assert [(row.state, row.is_outage) for row in rows] == [("scheduled", False), ("1 missing", False)]


def test_a_job_is_completed_when_nothing_is_left_to_run() -> None:
    job = evolve(SERVICE, service=evolve(SERVICE.service, spec=evolve(SPEC, mode=ReplicatedJob())))
    assert build_service_row(evolve(job, running=0, desired=0, completed=2)).state == "completed"
    assert build_service_row(evolve(job, running=1, desired=1)).state == "working"


def test_job_is_shown_as_failed_until_its_next_run_starts() -> None:
    runs = (JobRun(1, RunState.FAILED), JobRun(0, RunState.SKIPPED))
    job = evolve(SERVICE.service, spec=evolve(SPEC, mode=ReplicatedJob()), runs=runs)
    row = build_service_row(ServiceView(job, 0, 0))
    assert (row.tone, row.state) == (Tone.BAD, "run 1 failed")
    assert build_service_row(ServiceView(evolve(job, waived_iteration=job.job_iteration), 0, 0)).tone is Tone.IDLE
    assert (
        build_service_row(ServiceView(evolve(job, runs=(*runs, JobRun(2, RunState.RUNNING))), 1, 1)).state == "working"
    )


def task(state: TaskState, desired: TaskState = TaskState.RUNNING, **status: object) -> TaskView:
    found = evolve(TaskStatus(state), **status)
    reason = TaskReason(ReasonCode.NO_NODE, "no suitable node")
    return evolve(TASK, task=evolve(TASK.task, status=found, desired=desired, reason=reason))


def test_task_row_state_and_tone() -> None:
    running = build_task_row(task(TaskState.RUNNING, running_at=Instant(5.0), applied_at=Instant(9.0)))
    assert (running.tone, running.state, running.note, running.since) == (Tone.GOOD, "running", "", 5.0)
    waiting = build_task_row(task(TaskState.PENDING))
    assert (waiting.tone, waiting.note) == (Tone.WAITING, "no suitable node")
    failed = build_task_row(task(TaskState.FAILED, TaskState.SHUTDOWN, error="exited with code 3"))
    assert (failed.tone, failed.state, failed.note, failed.is_live) == (Tone.BAD, "failed", "exited with code 3", False)
    stopping = build_task_row(task(TaskState.RUNNING, TaskState.SHUTDOWN))
    assert (stopping.tone, stopping.state) == (Tone.BUSY, "stopping")
    assert build_task_row(task(TaskState.STARTING)).tone is Tone.BUSY


def test_task_on_a_down_node_is_not_shown_as_running() -> None:
    row = build_task_row(evolve(task(TaskState.RUNNING), is_node_down=True))
    assert (row.tone, row.state, row.note) == (Tone.WAITING, "unknown", "its node is down")


@pytest.mark.parametrize(
    ("release", "title", "tone", "state"),
    [
        (Release("s", 2, phase=ReleasePhase.JOBS), "Release 2", Tone.BUSY, "running jobs"),
        (Release("s", 2, result=ReleaseResult.FAILED), "Release 2", Tone.BAD, "release failed"),
        (Release("s", 2, result=ReleaseResult.ROLLED_BACK, restores=1), "Release 2", Tone.WAITING, "rolled back"),
        (Release("s", 2, result=ReleaseResult.SUPERSEDED), "Release 2", Tone.IDLE, "superseded"),
        (Release("s", 3, ReleaseKind.ROLLBACK, restores=1), "Release 3, rollback to 1", Tone.BUSY, "preparing"),
        (
            Release("s", 2, ReleaseKind.OUTSIDE, result=ReleaseResult.SUCCEEDED),
            "Release 2",
            Tone.IDLE,
            "outside change",
        ),
    ],
)
def test_release_row_shows_phase_or_result(release: Release, title: str, tone: Tone, state: str) -> None:
    row = build_release_row(ReleaseSummary(release))
    assert (row.title, row.tone, row.state) == (title, tone, state)


def test_node_row_state_and_tone() -> None:
    assert (build_node_row(READY).tone, build_node_row(READY).role) == (Tone.GOOD, "manager")
    assert build_node_row(evolve(READY, leader=True)).role == "leader"
    assert build_node_row(evolve(READY, reachable=False)).state == "manager unreachable"
    assert build_node_row(evolve(READY, lag=5_000)).note == "5000 log entries behind"
    down = build_node_row(
        evolve(READY, node=evolve(READY.node, status=NodeStatus(NodeState.DOWN, "heartbeat failure")))
    )
    assert (down.tone, down.state, down.note) == (Tone.BAD, "down", "heartbeat failure")
    drained = evolve(READY, node=evolve(READY.node, spec=NodeSpec(availability=Availability.DRAIN)))
    assert [build_node_row(evolve(drained, tasks=tasks)).state for tasks in (2, 0)] == ["draining", "drained"]


def test_page_changes_are_json_serializable() -> None:
    item = ClusterChanges((READY,), (SERVICE,), (TASK,), ("gone",), begins=True, now=Instant(1.0))
    found = json.loads(json.dumps(build_changes_document(LiveRows().apply(item))))
    assert [found[kind][0]["name"] for kind in ("nodes", "services", "tasks")] == ["a", "web", "web.1"]
    assert (found["gone"], found["begins"], found["more"]) == (["gone"], True, False)


def test_tasks_are_grouped_by_reason_with_unplaced_ones_first() -> None:
    slots = [
        SlotExplanation(evolve(TASK, name=f"web.{n}"), placed=n > 10, text="x" if n > 10 else "y") for n in range(1, 18)
    ]
    found = group_explanations(ServiceExplanation(SERVICE, tuple(slots), ("note",)))
    assert [(group["is_placed"], len(group["names"]), group["more"]) for group in found["groups"]] == [
        (False, TASK_NAMES_SHOWN_MAX, 5),
        (True, TASK_NAMES_SHOWN_MAX, 2),
    ]
    each = tuple(SlotExplanation(TASK, placed=True, text=str(number)) for number in range(EXPLANATION_GROUPS_MAX + 3))
    assert group_explanations(ServiceExplanation(SERVICE, each))["left_out"] == 3


def test_volume_event_refers_to_the_volume_and_not_to_a_service_with_its_name() -> None:
    event = ClusterEvent(EventSubject.VOLUME, "move", "shop_db", "shop_db", Instant(0))
    assert build_event_row(event).subject == f"{STORAGE_ID_PREFIX}shop_db"
