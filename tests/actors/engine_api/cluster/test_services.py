"""Creating and changing services through the Docker API."""

from __future__ import annotations

import base64
from typing import Any

import trio

from swarm.model.specs import ContainerSpec, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, GetService
from tests.actors.engine_api.clients import Docker, run_on_cluster

LOGIN = base64.urlsafe_b64encode(b'{"username":"u","password":"p"}').decode()


def body(name: str = "web", **changes: Any) -> dict[str, Any]:
    return {"Name": name, "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1"}}, **changes}


async def get_stored_spec(world: World, who: str) -> ServiceSpec:
    return (await world.ask("m1", GetService(who))).service.spec


def test_a_service_is_created_changed_and_rolled_back() -> None:
    async def story(world: World, docker: Docker) -> None:
        created = await docker.ask("POST", "/services/create", body())
        assert created.status == 201
        web = await docker.get("/services/web")
        assert "PreviousSpec" not in web
        spec = web["Spec"]
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = "nginx:2"
        update = f"/services/{web['ID']}/update"
        (warning,) = (await docker.post(update, spec, version=web["Version"]["Index"]))["Warnings"]
        assert warning.startswith("no node can currently run docker tasks")
        web = await docker.get("/services/web")
        assert web["PreviousSpec"]["TaskTemplate"]["ContainerSpec"]["Image"] == "nginx:1"
        await docker.post(update, web["Spec"], version=web["Version"]["Index"], rollback="none")
        web = await docker.get("/services/web")
        assert web["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] == "nginx:2"
        await docker.post(update, web["Spec"], version=web["Version"]["Index"], rollback="previous")
        web = await docker.get("/services/web")
        assert web["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] == "nginx:1"
        assert web["UpdateStatus"]["State"].startswith("rollback")
        await docker.delete("/services/web")
        assert await docker.get("/services") == []

    run_on_cluster(story, managers=3, node="m2")


def test_errors_have_the_status_codes_that_docker_clients_expect() -> None:
    async def story(world: World, docker: Docker) -> None:
        await docker.post("/services/create", body())
        web = await docker.get("/services/web")
        update, version = "/services/web/update", web["Version"]["Index"]
        for method, path, sent, query, expected in (
            (
                "POST",
                "/services/create",
                body(),
                {},
                (409, "name conflicts with an existing object: service web already exists"),
            ),
            ("POST", "/services/create", body("x", Foo=1), {}, (400, "Foo: this setting is not supported here")),
            ("POST", "/services/create", body("x", Networks=[{"Target": "n"}]), {}, (404, "network n not found")),
            ("POST", update, body(), {}, (400, "invalid service version ''")),
            ("POST", update, body(), {"version": version - 1}, (500, "update out of sequence")),
            ("POST", update, body(), {"version": version + 9}, (500, "update out of sequence")),
            ("POST", update, body("web2"), {"version": version}, (501, "renaming services is not supported")),
            (
                "POST",
                update,
                body(Mode={"Global": {}}),
                {"version": version},
                (501, "service mode change is not allowed"),
            ),
            (
                "POST",
                update,
                None,
                {"version": version, "rollback": "previous"},
                (400, f"service {web['ID']} does not"),
            ),
            ("DELETE", "/services/gone", None, {}, (404, "service gone not found")),
        ):
            status, text = await docker.refusal(method, path, sent, **query)
            assert (status, text[: len(expected[1])]) == expected

    run_on_cluster(story)


def test_update_progress_does_not_invalidate_the_clients_version() -> None:
    async def story(world: World, docker: Docker) -> None:
        spec = ServiceSpec("web", TaskSpec(ProcessSpec(("sleep", "9"))), Replicated(3))
        await world.ask("m1", CreateService(spec))
        await world.converge(within_s=60)
        web = await docker.get("/services/web")
        web["Spec"]["TaskTemplate"]["ForceUpdate"] = 1
        await docker.post("/services/web/update", web["Spec"], version=web["Version"]["Index"])
        seen = await docker.get("/services/web")
        await trio.sleep(1)
        assert (await docker.get("/services/web"))["Version"] != seen["Version"]
        await docker.post("/services/web/update", seen["Spec"], version=seen["Version"]["Index"])
        status, _ = await docker.refusal("POST", "/services/web/update", web["Spec"], version=web["Version"]["Index"])
        assert status == 500

    run_on_cluster(story)


def test_credentials_are_kept_and_never_shown() -> None:
    async def story(world: World, docker: Docker) -> None:
        spec = ServiceSpec("web", TaskSpec(ContainerSpec("nginx", registry_auth=LOGIN)), replace_after_s=7.0)
        await world.ask("m1", CreateService(spec))
        web = await docker.get("/services/web")
        assert LOGIN not in str(web)
        await docker.post("/services/web/update", web["Spec"] | {"Labels": {"a": "b"}}, version=web["Version"]["Index"])
        after = await get_stored_spec(world, "web")
        assert (after.task, after.replace_after_s, after.labels) == (spec.task, 7.0, {"a": "b"})

    run_on_cluster(story)


def test_a_service_without_a_name_gets_one() -> None:
    async def story(world: World, docker: Docker) -> None:
        id = (await docker.post("/services/create", body("")))["ID"]
        assert (await docker.get(f"/services/{id}"))["Spec"]["Name"].startswith("nginx-")

    run_on_cluster(story)


def test_non_label_spread_warns_and_zero_restart_window_round_trips() -> None:
    async def story(world: World, docker: Docker) -> None:
        sent = body()
        sent["TaskTemplate"]["Placement"] = {"Preferences": [{"Spread": {"SpreadDescriptor": "shelf"}}]}
        sent["TaskTemplate"]["RestartPolicy"] = {"Condition": "on-failure", "Window": 0}
        warnings = (await docker.post("/services/create", sent))["Warnings"]
        assert any("placement preference 'shelf' is ignored" in warning for warning in warnings)
        shown = (await docker.get("/services/web"))["Spec"]["TaskTemplate"]
        assert shown["Placement"] == sent["TaskTemplate"]["Placement"]
        assert shown["RestartPolicy"]["Window"] == 0

    run_on_cluster(story)
