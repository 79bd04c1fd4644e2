"""Tests that the chaos harness can fail: it distinguishes applied updates from pending ones."""

from __future__ import annotations

import pytest

from swarm.model.ids import RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Revision, Service, Task, TaskStatus, UpdateStatus
from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import TaskState, UpdateState
from tests.chaos.declared import describe_pending_update

WEB = ServiceId("s")


def make_spec(command: str, replicas: int = 2) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(ProcessSpec((command,))), Replicated(replicas))


HISTORY = [
    Revision(WEB, RevisionNumber(number), spec)
    for number, spec in enumerate((make_spec("old"), make_spec("new", 3), make_spec("new")), 1)
]
"""The revisions of a service that was updated and then scaled down."""


@pytest.mark.parametrize(
    ("revisions", "state", "says"),
    [
        ((3, 3), UpdateState.COMPLETED, ""),
        ((2, 3), UpdateState.COMPLETED, ""),
        ((3, 1), UpdateState.COMPLETED, "['t1'] of web are not of its newest spec"),
        ((3, 1), None, "['t1'] of web are not of its newest spec"),
        ((3, 1), UpdateState.ROLLBACK_COMPLETED, "['t1'] of web are not of its newest spec"),
        ((3, 3), UpdateState.UPDATING, "web's update is under way"),
        ((3, 1), UpdateState.PAUSED, ""),
    ],
)
def test_service_is_up_to_date_when_its_tasks_match_its_newest_spec(
    revisions: tuple[int, ...], state: UpdateState | None, says: str
) -> None:
    status = None if state is None else UpdateStatus(state)
    service = Service(WEB, HISTORY[-1].spec, RevisionNumber(3), update_status=status)
    tasks = [
        Task(TaskId(f"t{at}"), WEB, RevisionNumber(number), status=TaskStatus(TaskState.RUNNING))
        for at, number in enumerate(revisions)
    ]
    assert describe_pending_update(service, tasks, HISTORY) == says
