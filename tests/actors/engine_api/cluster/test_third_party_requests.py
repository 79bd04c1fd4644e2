"""Tests requests of Portainer 2.23, doco-cd 0.110 and Ansible that the `docker` command never sends.

Docker Swarm 26.1 accepts each of them, with the effect that is asserted here.
"""

from __future__ import annotations

from typing import Any

import pytest

from swarm.actors.engine_api.engine import EngineBackend
from swarm.testing.world import World
from tests.actors.engine_api.clients import Docker, run_on_cluster


async def update_service(docker: Docker, name: str, **changes: Any) -> dict[str, Any]:
    """Send a service's spec back with these keys replaced, and return the updated service."""
    service = await docker.get(f"/services/{name}")
    await docker.post(f"/services/{name}/update", service["Spec"] | changes, version=service["Version"]["Index"])
    updated: dict[str, Any] = await docker.get(f"/services/{name}")
    return updated


def test_portainer_can_create_and_edit_a_service_with_mounts_and_a_private_image() -> None:
    mount = {"Type": "bind", "Source": "/srv", "Target": "/srv"}

    def make_template(image: str) -> dict[str, Any]:
        return {"ContainerSpec": {"Image": image, "Mounts": [mount | {"$$hashKey": "object:7"}]}}

    async def story(world: World, docker: Docker) -> None:
        await docker.post("/services/create", {"Name": "web", "TaskTemplate": make_template("app:1")})
        web = await update_service(docker, "web", TaskTemplate=make_template("app:2"), registryId=2)
        container = web["Spec"]["TaskTemplate"]["ContainerSpec"]
        assert (container["Image"], container["Mounts"]) == ("app:2", [mount])

    run_on_cluster(story)


def test_portainer_can_edit_a_node() -> None:
    async def story(world: World, docker: Docker) -> None:
        node = await docker.get("/nodes/m1")
        version = node["Version"]["Index"]
        spec = {"Role": "manager", "Availability": "pause", "Labels": {"zone": "a"}}
        await docker.post("/nodes/m1/update", spec | {"Id": node["ID"], "Version": version}, version=version)
        assert (await docker.get("/nodes/m1"))["Spec"] == spec

    run_on_cluster(story)


def test_doco_cd_runs_a_job_by_changing_its_last_run_label() -> None:
    async def story(world: World, docker: Docker) -> None:
        template = {"ContainerSpec": {"Image": "backup:1"}}
        await docker.post("/services/create", {"Name": "job", "TaskTemplate": template, "Mode": {"GlobalJob": {}}})
        for labels, iteration in (
            ({"cd.doco.job.last_run": "2026-01-01T03:00:00Z"}, 1),
            ({"cd.doco.job.last_run": "2026-01-02T03:00:00Z"}, 2),
            # Unlike in Docker Swarm, other changes of labels start no run.
            ({"cd.doco.job.last_run": "2026-01-02T03:00:00Z", "team": "billing"}, 2),
            ({"team": "billing"}, 2),
        ):
            job = await update_service(docker, "job", Labels=labels)
            assert job["JobStatus"]["JobIteration"] == {"Index": iteration}, labels

    run_on_cluster(story)


def test_last_run_label_does_not_restart_a_service_that_is_not_a_job() -> None:
    async def story(world: World, docker: Docker) -> None:
        await docker.post("/services/create", {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}}})
        web = await update_service(docker, "web", Labels={"cd.doco.job.last_run": "2026-01-01T03:00:00Z"})
        assert web["Spec"]["TaskTemplate"]["ForceUpdate"] == 0

    run_on_cluster(story)


def test_ansible_reads_back_policies_that_equal_the_defaults() -> None:
    """Ansible reports a change in every run unless the service has the values that the playbook names."""
    restart = {"Condition": "any", "Delay": 5 * 10**9}
    update = {"Parallelism": 1, "FailureAction": "pause", "Order": "stop-first"}
    template = {"ContainerSpec": {"Image": "app:1"}, "RestartPolicy": restart}

    async def story(world: World, docker: Docker) -> None:
        sent = {"Name": "web", "TaskTemplate": template, "UpdateConfig": update, "RollbackConfig": update}
        await docker.post("/services/create", sent)
        for service in (await docker.get("/services/web"), *await docker.get("/services")):
            spec = service["Spec"]
            assert restart.items() <= spec["TaskTemplate"]["RestartPolicy"].items()
            assert update.items() <= spec["UpdateConfig"].items() and update.items() <= spec["RollbackConfig"].items()
        assert "PreviousSpec" not in await update_service(docker, "web"), "sending the defaults back changes nothing"

    run_on_cluster(story)


def test_ansible_names_the_host_network_by_the_engines_id(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ansible takes the ID from `GET /networks`, which lists the engine's `host` and `bridge`."""
    engine_ids = {"host": "a" * 64, "bridge": "b" * 64}

    async def get_json(self: EngineBackend, target: str) -> Any:
        id = engine_ids.get(target.removeprefix("/networks/"))
        return id and {"Id": id}

    def make_template(network: str) -> dict[str, Any]:
        return {"ContainerSpec": {"Image": "app:1"}, "Networks": [{"Target": network}]}

    async def story(world: World, docker: Docker) -> None:
        await docker.post("/services/create", {"Name": "web", "TaskTemplate": make_template(engine_ids["host"])})
        host = await docker.get("/networks/host", scope="swarm")
        assert (await docker.get("/services/web"))["Spec"]["TaskTemplate"]["Networks"] == [{"Target": host["Id"]}]
        web = await update_service(docker, "web", TaskTemplate=make_template(engine_ids["bridge"]))
        assert "Networks" not in web["Spec"]["TaskTemplate"]
        unknown = {"Name": "other", "TaskTemplate": make_template("c" * 64)}
        assert (await docker.refusal("POST", "/services/create", unknown))[0] == 404

    monkeypatch.setattr(EngineBackend, "get_json", get_json)
    run_on_cluster(story)
