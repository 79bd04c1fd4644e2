"""What the page and `swarm top` say of services, tasks and nodes, and how loudly."""

from __future__ import annotations

import json

import pytest
from attrs import evolve

from swarm.commands.ui.rows import GROUPS_MAX, NAMES_MAX, Tone, grouped, node_row, page_changes, service_row, task_row
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Node, NodeStatus, Service, Task, TaskStatus, UpdateStatus
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import NodeDescription, NodeSpec, ProcessSpec, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.states import Availability, NodeState, Role, TaskState, UpdateState
from swarm.wire.messages.control import NodeView, ServiceView, ServiceWhy, SlotWhy, TaskView
from swarm.wire.messages.overview import ClusterChanges

SPEC = ServiceSpec("web", TaskSpec(ProcessSpec(("sleep", "9"))))
SERVICE = ServiceView(Service(ServiceId("s"), SPEC), running=3, desired=3)
TASK = TaskView(Task(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1)), "web", "a", name="web.1")
READY = NodeView(
    Node(NodeId("n"), role=Role.MANAGER, description=NodeDescription("a"), status=NodeStatus(NodeState.READY)),
    reachable=True,
)


def updating(state: UpdateState) -> ServiceView:
    return evolve(SERVICE, service=evolve(SERVICE.service, update_status=UpdateStatus(state, total=3)))


@pytest.mark.parametrize(
    ("view", "tone", "state"),
    [
        (SERVICE, Tone.GOOD, "running"),
        (evolve(SERVICE, running=1), Tone.WAITING, "2 missing"),
        (evolve(SERVICE, running=1, completed=1), Tone.WAITING, "1 missing"),
        (evolve(SERVICE, running=0, completed=3), Tone.IDLE, "completed"),
        (evolve(SERVICE, running=0, desired=0), Tone.IDLE, "stopped"),
        (evolve(SERVICE, set_aside="a bug"), Tone.BAD, "set aside"),
        (updating(UpdateState.UPDATING), Tone.BUSY, "updating"),
        (updating(UpdateState.ROLLBACK_STARTED), Tone.BUSY, "rolling back"),
        (updating(UpdateState.PAUSED), Tone.BAD, "update paused"),
        (updating(UpdateState.COMPLETED), Tone.GOOD, "running"),
    ],
)
def test_services(view: ServiceView, tone: Tone, state: str) -> None:
    row = service_row(view)
    assert (row.tone, row.state) == (tone, state)
    assert row.update_total == (3 if tone is Tone.BUSY else 0)


def test_a_service_that_keeps_failing_stays_so_between_two_failures() -> None:
    for running in (0, 3):
        row = service_row(evolve(SERVICE, running=running), is_failing=True)
        assert (row.tone, row.state) == (Tone.BAD, "keeps failing")
    assert service_row(evolve(SERVICE, running=0, desired=0), is_failing=True).state == "stopped"


def test_a_job_is_completed_when_nothing_is_left_to_run() -> None:
    job = evolve(SERVICE, service=evolve(SERVICE.service, spec=evolve(SPEC, mode=ReplicatedJob())))
    assert service_row(evolve(job, running=0, desired=0, completed=2)).state == "completed"
    assert service_row(evolve(job, running=1, desired=1)).state == "working"


def task(state: TaskState, desired: TaskState = TaskState.RUNNING, **status: object) -> TaskView:
    found = evolve(TaskStatus(state), **status)
    reason = Reason(ReasonCode.NO_NODE, "no suitable node")
    return evolve(TASK, task=evolve(TASK.task, status=found, desired=desired, reason=reason))


def test_tasks() -> None:
    running = task_row(task(TaskState.RUNNING, running_at=Instant(5.0), applied_at=Instant(9.0)))
    assert (running.tone, running.state, running.note, running.since) == (Tone.GOOD, "running", "", 5.0)
    waiting = task_row(task(TaskState.PENDING))
    assert (waiting.tone, waiting.note) == (Tone.WAITING, "no suitable node")
    failed = task_row(task(TaskState.FAILED, TaskState.SHUTDOWN, error="exited with code 3"))
    assert (failed.tone, failed.state, failed.note, failed.is_live) == (Tone.BAD, "failed", "exited with code 3", False)
    stopping = task_row(task(TaskState.RUNNING, TaskState.SHUTDOWN))
    assert (stopping.tone, stopping.state) == (Tone.BUSY, "stopping")
    assert task_row(task(TaskState.STARTING)).tone is Tone.BUSY


def test_nodes() -> None:
    assert (node_row(READY).tone, node_row(READY).role) == (Tone.GOOD, "manager")
    assert node_row(evolve(READY, leader=True)).role == "leader"
    assert node_row(evolve(READY, reachable=False)).state == "manager unreachable"
    assert node_row(evolve(READY, lag=5_000)).note == "5000 log entries behind"
    down = node_row(evolve(READY, node=evolve(READY.node, status=NodeStatus(NodeState.DOWN, "heartbeat failure"))))
    assert (down.tone, down.state, down.note) == (Tone.BAD, "down", "heartbeat failure")
    drained = evolve(READY, node=evolve(READY.node, spec=NodeSpec(availability=Availability.DRAIN)))
    assert [node_row(evolve(drained, tasks=tasks)).state for tasks in (2, 0)] == ["draining", "drained"]


def test_the_page_gets_json() -> None:
    item = ClusterChanges((READY,), (SERVICE,), (TASK,), ("gone",), begins=True, now=Instant(1.0))
    found = json.loads(json.dumps(page_changes(item)))
    assert [found[kind][0]["name"] for kind in ("nodes", "services", "tasks")] == ["a", "web", "web.1"]
    assert (found["gone"], found["begins"], found["more"]) == (["gone"], True, False)


def test_tasks_with_the_same_reason_are_named_once_and_waiting_ones_first() -> None:
    slots = [SlotWhy(evolve(TASK, name=f"web.{n}"), placed=n > 10, text="x" if n > 10 else "y") for n in range(1, 18)]
    found = grouped(ServiceWhy(SERVICE, tuple(slots), ("note",)))
    assert [(group["is_placed"], len(group["names"]), group["more"]) for group in found["groups"]] == [
        (False, NAMES_MAX, 5),
        (True, NAMES_MAX, 2),
    ]
    each = tuple(SlotWhy(TASK, placed=True, text=str(number)) for number in range(GROUPS_MAX + 3))
    assert grouped(ServiceWhy(SERVICE, each))["left_out"] == 3
