"""Tests what progress says about a container that is starting."""

from __future__ import annotations

import pytest

from swarm.model.objects import Task, TaskStatus
from swarm.model.specs import ContainerSpec, HealthCheck, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.model.volumes.inventory import DataCheck, DataMount, DataMountKind
from swarm.plan.progress.waits import describe_startup_step

OWN, DISABLED, TUNED = HealthCheck(("CMD", "true")), HealthCheck(("NONE",)), HealthCheck(retries=5)


@pytest.mark.parametrize(
    ("health", "has_database", "expected"),
    [
        (OWN, False, "the health check to pass"),
        (OWN, True, "the task to open its database, and for the health check to pass"),
        (DISABLED, False, "the container to start"),
        (DISABLED, True, "the task to open its database"),
        (None, False, "the container to start, and for its image's health check if it has one"),
        (TUNED, True, "the task to open its database, and for its image's health check if it has one"),
    ],
)
def test_progress_says_what_the_spec_tells(health: HealthCheck | None, has_database: bool, expected: str) -> None:
    check = DataCheck(records=(DataMount("n", DataMountKind.BIND, "/srv", "db", 1, "/data"),) * has_database)
    task = Task("t", "s", 1, status=TaskStatus(TaskState.STARTING), data_check=check)
    spec = ServiceSpec("db", TaskSpec(ContainerSpec("db", health=health)))
    assert describe_startup_step(task, spec) == f"waiting for {expected}"
