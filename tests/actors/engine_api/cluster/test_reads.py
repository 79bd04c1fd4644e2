"""Reading cluster objects through the Docker API."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import trio

from swarm.actors.control import views
from swarm.actors.engine_api.cluster import reads
from swarm.docker_api import service_json as docker_services
from swarm.model.specs import ContainerSpec, GlobalJob, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.plan.requests import networks as network_requests
from swarm.plan.requests import secrets as secret_requests
from swarm.plan.requests import services as service_requests
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, ListServices, ListTasks
from swarm.wire.messages.networks import CreateNetwork, ListNetworks
from swarm.wire.messages.secrets import CreateFile, ListFiles
from tests.actors.engine_api.clients import Docker, run_on_cluster


def service(name: str, **fields: object) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ProcessSpec(("sleep", "9"))), **fields)


def test_services_and_tasks_are_found_by_name_id_and_filter() -> None:
    async def story(world: World, docker: Docker) -> None:
        await world.ask("m1", CreateService(service("web2", labels={"a": "b"})))
        await world.ask("m1", CreateService(service("web", mode=Replicated(2))))
        await world.converge(within_s=60)
        by_name = await docker.get("/v1.41/services", filters={"name": ["web"]}, status="true")
        assert [each["Spec"]["Name"] for each in by_name] == ["web", "web2"]
        assert by_name[0]["ServiceStatus"] == {"RunningTasks": 2, "DesiredTasks": 2, "CompletedTasks": 0}
        labelled = await docker.get("/services", filters={"label": {"a=b": True}})
        assert [each["Spec"]["Name"] for each in labelled] == ["web2"] and "ServiceStatus" not in labelled[0]
        assert await docker.get("/services", filters={"mode": ["global"]}) == []
        web = by_name[0]["ID"]
        assert (await docker.get(f"/services/{web[:9]}"))["ID"] == (await docker.get("/services/web"))["ID"] == web
        tasks = await docker.get("/tasks", filters={"service": ["web"], "_up-to-date": ["true"]})
        assert [(task["Slot"], task["Status"]["State"], task["Spec"]["ForceUpdate"]) for task in tasks] == [
            (1, "running", 0),
            (2, "running", 0),
        ]
        assert len(await docker.get("/tasks")) == 3
        assert await docker.get("/tasks", filters={"label": ["a=b"], "desired-state": ["shutdown"]}) == []
        assert (await docker.get(f"/tasks/{tasks[0]['ID']}")) == tasks[0]

    run_on_cluster(story)


def test_reads_on_any_manager_see_the_latest_write() -> None:
    async def story(world: World, docker: Docker) -> None:
        await world.converge(within_s=60)
        for number in range(5):
            await world.ask("m1", CreateService(service(f"s{number}")))
            assert len(await docker.get("/services")) == number + 1
        nodes = await docker.get("/nodes", filters={"role": ["manager"]})
        assert [node["ManagerStatus"]["Leader"] for node in nodes].count(True) == 1
        about = (await docker.get("/info"))["Swarm"]
        assert (about["ControlAvailable"], about["Nodes"], about["Managers"]) == (True, 4, 3)
        assert about["NodeID"] in {node["ID"] for node in nodes} and "JoinTokens" not in about["Cluster"]
        assert (await docker.get("/swarm"))["JoinTokens"]["Worker"].startswith("SWARM-1-")

    run_on_cluster(story, managers=3, workers=1, node="m3")


def test_a_manager_without_a_leader_is_still_part_of_the_cluster() -> None:
    async def story(world: World, docker: Docker) -> None:
        while len((await docker.get("/info"))["Swarm"]["RemoteManagers"]) < 3:
            await trio.sleep(0.1)  # the last manager has only just joined
        for name in ("m1", "m2"):
            await world.crash(name)
        about = (await docker.get("/info"))["Swarm"]
        assert (about["LocalNodeState"], about["ControlAvailable"]) == ("active", True)
        assert about["Error"] and len(about["RemoteManagers"]) == 3

    run_on_cluster(story, managers=3, node="m3")


def test_worker_refuses_with_dockers_not_a_manager_error() -> None:
    async def story(world: World, docker: Docker) -> None:
        status, text = await docker.refusal("GET", "/services")
        assert status == 503 and text.startswith("This node is not a swarm manager.")
        about = (await docker.get("/info"))["Swarm"]
        assert not about["ControlAvailable"] and about["NodeID"] and "Cluster" not in about

    run_on_cluster(story, workers=1, node="w1")


def test_networks_secrets_and_configs_get_docker_ids() -> None:
    async def story(world: World, docker: Docker) -> None:
        await world.ask("m1", CreateNetwork("back", labels={"x": "y"}))
        for kind in FileKind:
            await world.ask("m1", CreateFile(kind, "pw", b"hello"), to="files")
            (shown,) = await docker.get(f"/{kind}s", filters={"names": ["pw"]})
            assert await docker.get(f"/{kind}s/{shown['ID']}") == shown == await docker.get(f"/{kind}s/pw")
            assert shown["Spec"].get("Data") == ("aGVsbG8=" if kind is FileKind.CONFIG else None)
        (network,) = await docker.get("/networks", filters={"label": {"x=y": True}, "scope": {"swarm": True}})
        assert await docker.get(f"/networks/{network['Id']}") == network
        assert "Services" in await docker.get("/networks/back", verbose="true")
        assert (await docker.get("/networks/host", scope="swarm"))["Scope"] == "swarm"
        assert (await docker.refusal("GET", "/secrets/gone")) == (404, "secret gone not found")

    run_on_cluster(story)


def test_job_and_pending_task_have_the_fields_that_clients_need() -> None:
    async def story(world: World, docker: Docker) -> None:
        await world.ask("m1", CreateService(service("job", mode=GlobalJob())))
        stuck = TaskSpec(ContainerSpec("nginx"))
        await world.ask("m1", CreateService(ServiceSpec("stuck", stuck)))
        job = await docker.get("/services/job")
        assert job["JobStatus"]["JobIteration"] == {} and job["Spec"]["Mode"] == {"GlobalJob": {}}
        defaults = await docker.get("/services/stuck", insertDefaults="true")
        assert defaults["Spec"]["UpdateConfig"]["Parallelism"] == 1 and "UpdateConfig" not in job["Spec"]
        tasks = []
        with trio.fail_after(60):
            while not tasks or "Err" not in tasks[0]["Status"]:
                await trio.sleep(0.1)
                tasks = await docker.get("/tasks", filters={"service": {"stuck": True}})
        (task,) = tasks
        assert "NodeID" not in task and task["Status"]["State"] == "pending" and task["Status"]["Err"]

    run_on_cluster(story)


def test_invalid_ulimit_stored_by_an_earlier_version_does_not_break_lists(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World, docker: Docker) -> None:
        with monkeypatch.context() as earlier:
            earlier.setattr(service_requests, "find_spec_problems", lambda spec, previous_spec=None: [])
            container = ContainerSpec("busybox", ulimits=("nofile=1k", "core=unlimited", "A=1=1", "nproc=5"))
            await world.ask("m1", CreateService(ServiceSpec("u", TaskSpec(container))))
        (shown,) = await docker.get("/services")
        assert shown["Spec"]["TaskTemplate"]["ContainerSpec"]["Ulimits"] == [{"Name": "nproc", "Soft": 5, "Hard": 5}]
        sent = {**shown["Spec"], "Mode": {"Replicated": {"Replicas": 2}}}
        await docker.post(f"/services/{shown['ID']}/update", sent, version=str(shown["Version"]["Index"]))
        (view,) = await world.ask("m1", ListServices())
        assert (view.service.spec.mode, view.service.spec.task.runtime) == (Replicated(2), container)
        assert len(await docker.get("/tasks")) == 2

    run_on_cluster(story)


def test_one_unrenderable_object_does_not_break_lists(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Lists must keep working whatever future bug affects a single object."""

    def failing_for(name: str, real: Callable[..., Any], name_of: Callable[..., str]) -> Callable[..., Any]:
        def made(*args: Any, **rest: Any) -> Any:
            if name_of(*args) == name:
                raise ValueError(f"a bug with {name}")
            return real(*args, **rest)

        return made

    async def story(world: World, docker: Docker) -> None:
        for name in ("good", "bad"):
            await world.ask("m1", CreateService(service(name, labels={"x": "y"})))
            await world.ask("m1", CreateNetwork(name))
            await world.ask("m1", CreateFile(FileKind.SECRET, name, b"x"), to="files")
        await world.converge(within_s=60)
        for module, function, name_of in (
            (docker_services, "render_service_spec", lambda spec, names: spec.name),
            (reads, "render_network", lambda network: network.name),
            (reads, "render_file", lambda file: file.name),
            (reads, "encode_task", lambda directory, texts, task: directory.view.spec_of(task).name),
            (views, "count_service_tasks", lambda view, service: service.spec.name),
            (views, "describe_workload", lambda spec: spec.name),
            (network_requests, "_find_consumers", lambda view, network: network.name),
            (secret_requests, "_find_consumers", lambda view, kind, name: name),
        ):
            monkeypatch.setattr(module, function, failing_for("bad", getattr(module, function), name_of))
        for _ in "ab":
            stands_for, good = sorted(await docker.get("/services"), key=lambda each: len(each["Spec"]["Name"]))
            assert stands_for["Spec"]["Labels"] == {"x": "y"} and good["Spec"]["Name"] == "good"
            assert len(await docker.get("/tasks")) == 1
            for path in ("/networks", "/secrets"):
                (shown,) = await docker.get(path)
                assert "good" in (shown.get("Name"), shown.get("Spec", {}).get("Name"))
        good_view, bad_view = await world.ask("m1", ListServices())
        assert not good_view.set_aside and "a bug with bad" in bad_view.set_aside
        assert len(await world.ask("m1", ListTasks())) == len(await world.ask("m1", ListNetworks())) == 2
        assert len(await world.ask("m1", ListFiles(FileKind.SECRET), to="files")) == 2
        sent = {"TaskTemplate": stands_for["Spec"]["TaskTemplate"], "Name": "bad"}
        version = str(stands_for["Version"]["Index"])
        _, text = await docker.refusal("POST", f"/services/{stands_for['ID']}/update", sent, version=version)
        assert "placeholder for a service that the Docker API cannot represent" in text

    run_on_cluster(story)
    told = [record.getMessage() for record in caplog.records if "cannot be shown" in record.getMessage()]
    assert len(told) == len(set(told)) == 4  # the service, its task, the network and the secret


@pytest.mark.parametrize(
    ("path", "query", "text"),
    [
        ("/services", {"filters": {"foo": ["x"]}}, "invalid filter 'foo'"),
        ("/services", {"filters": "{"}, "filters: { is not JSON"),
        ("/services", {"status": "maybe"}, "invalid value for status: maybe is neither true nor false"),
        ("/tasks", {"filters": {"desired-state": ["x"]}}, "invalid desired-state filter 'x'"),
        ("/nodes", {"filters": {"role": {"x": True}}}, "invalid role filter 'x'"),
    ],
)
def test_invalid_query_parameter_is_rejected_by_name(path: str, query: dict[str, object], text: str) -> None:
    async def story(world: World, docker: Docker) -> None:
        status, said = await docker.refusal("GET", path, **query)
        assert (status, said[: len(text)]) == (400, text)

    run_on_cluster(story)
