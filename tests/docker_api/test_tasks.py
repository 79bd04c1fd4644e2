"""Tests the state that the Docker API reports for a task, by which proxies such as Traefik choose their backends."""

from __future__ import annotations

import json

from swarm.docker_api.object_index import ObjectIndex
from swarm.docker_api.service_json import SpecJsonCache
from swarm.docker_api.tasks import encode_task
from swarm.model.health import FailedProbe, ProbeStage
from tests.plan.conditions.incidents import IncidentWorld


def test_unhealthy_task_is_not_reported_as_running_until_it_recovers() -> None:
    world, cache = IncidentWorld(), SpecJsonCache()

    def read_status() -> dict[str, object]:
        (task,) = world.running("db")
        return json.loads(encode_task(ObjectIndex(world.store), cache, task))["Status"]

    assert read_status()["State"] == "running"
    world.report_health(FailedProbe("exit code 1", ProbeStage.OVERDUE, 120.0))
    assert read_status()["State"] == "starting"
    assert "unhealthy" in str(read_status()["Err"])
    world.report_health(None)
    assert read_status()["State"] == "running" and "Err" not in read_status()
