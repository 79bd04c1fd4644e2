"""Tests that routes and ingress settings survive the updates of Docker's clients, older clients and deployers."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.model.ids import RevisionNumber
from swarm.model.ingress.syntax import format_route, parse_route
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import IngressSettings, ProcessSpec, Replicated, Route, TaskSpec
from swarm.model.states import FileKind
from swarm.model.users import UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World
from swarm.wire.messages.control import (
    CreateService,
    GetCluster,
    GetService,
    RollbackService,
    UpdateClusterSettings,
    UpdateService,
)
from swarm.wire.messages.secrets import CreateFile
from swarm.wire.messages.stacks import DeployStack
from tests.actors.engine_api.clients import Docker, run_on_cluster
from tests.actors.engine_api.users.laptops import log_in
from tests.plan.stacks.world import declare, service
from tests.sim.runner import Setting
from tests.sim.scenario_helpers import assert_no_violations

ROUTE = "a.example:8000,tls=off"


async def list_routes(world: World) -> list[str]:
    return [format_route(route) for route in (await world.ask("m1", GetService("shop_web"))).service.spec.routes]


def test_docker_client_reads_and_writes_routes_as_a_label() -> None:
    async def story(world: World, docker: Docker) -> None:
        async def update(labels: dict[str, str]) -> Any:
            web = await docker.get("/services/shop_web")
            spec = web["Spec"] | {"Labels": labels}
            return await docker.post("/services/shop_web/update", spec, version=web["Version"]["Index"])

        await world.ask("m1", CreateFile(FileKind.SECRET, "shop_logins", b"anna:pw", {STACK_LABEL: "shop"}), to="files")
        written = {STACK_LABEL: "shop", "swarm.routes": "A.example:80, tls=off, auth=logins"}
        body = {"Name": "shop_web", "Labels": written, "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1"}}}
        await docker.post("/services/create", body)
        stored = (await world.ask("m1", GetService("shop_web"))).service.spec
        shown = (await docker.get("/services/shop_web"))["Spec"]["Labels"]
        assert stored.labels == {STACK_LABEL: "shop"}
        assert shown["swarm.routes"] == "a.example:80,auth=shop_logins,tls=off"
        assert len(await docker.get("/services", filters='{"label": ["swarm.routes"]}')) == 1

        for labels in (shown | {"team": "shop"}, written):  # `docker service update`, then `docker stack deploy`
            await update(labels)
            assert (await world.ask("m1", GetService("shop_web"))).service.spec.routes == stored.routes

        invalid = body | {"Name": "other", "Labels": {"swarm.routes": "a|b:80"}}
        status, text = await docker.refusal("POST", "/services/create", invalid)
        assert status == 400 and "label swarm.routes: route 'a|b:80'" in text

        assert "routes are removed" in (await update({STACK_LABEL: "shop"}))["Warnings"][0]
        assert await list_routes(world) == []

    run_on_cluster(story)


def test_docker_client_cannot_open_or_take_a_protected_host() -> None:
    async def story(world: World, docker: Docker) -> None:
        def build_body(name: str, route: str) -> dict[str, Any]:
            task = {"ContainerSpec": {"Image": "nginx:1"}}
            return {"Name": name, "Labels": {"swarm.routes": route}, "TaskTemplate": task}

        protected = "a.example:80,allow=10.0.0.0/8,tls=off"
        await docker.post("/services/create", build_body("shop_old", protected))
        _, text = await docker.refusal("POST", "/services/create", build_body("other", ROUTE))
        assert "already routed by service shop_old" in text
        await docker.post("/services/create", build_body("shop_web", f"{ROUTE},share=10"))
        await docker.delete("/services/shop_old")
        (route,) = (await world.ask("m1", GetService("shop_web"))).service.spec.routes
        assert route.allow == ("10.0.0.0/8",)
        rollback = await world.ask("m1", RollbackService("shop_web", to_revision=RevisionNumber(1)))
        assert rollback.warnings[0].startswith("the current `allow` is kept for a.example")

        web = await docker.get("/services/shop_web")
        revoked = "a.example:80,allow=10.1.0.0/16,tls=off"
        await docker.post("/services/shop_web/update", build_body("shop_web", revoked), version=web["Version"]["Index"])
        await trio.sleep(5)
        web = await docker.get("/services/shop_web")
        version = web["Version"]["Index"]
        reply = await docker.post("/services/shop_web/update", web["Spec"], version=version, rollback="previous")
        assert reply["Warnings"][0].startswith("the current `allow` is kept")
        assert "allow=10.1.0.0/16" in (await list_routes(world))[0]

    run_on_cluster(story)


def test_older_client_cannot_drop_routes() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        bare = evolve(service("web", ""), task=TaskSpec(ProcessSpec(("sleep", "9"))))
        created = (await world.ask("m1", CreateService(evolve(bare, routes=(parse_route(ROUTE),))))).service
        scaled = evolve(bare, mode=Replicated(2))
        updated = (await world.ask("m1", UpdateService(created.id, created.version, scaled))).service
        assert (updated.spec.routes, updated.spec.mode) == (created.spec.routes, scaled.mode)

        with pytest.raises(SwarmError, match="shop_web has routes") as refused:
            await world.ask("m1", DeployStack(declare(bare)), to="stacks")
        assert refused.value.code is ErrorCode.PRECONDITION

        result = await world.ask("m1", DeployStack(declare(bare), supports_routes=True), to="stacks")
        assert result.problems == ()
        await trio.sleep(5)
        assert await list_routes(world) == []

    assert_no_violations("1", story)


def test_older_client_cannot_drop_route_options() -> None:
    async def story(world: World) -> None:
        async def update(*routes: str, **abilities: bool) -> list[str]:
            stored = (await world.ask("m1", GetService("shop_web"))).service
            changed = evolve(stored.spec, routes=tuple(map(parse_route, routes)))
            await world.ask("m1", UpdateService(stored.id, stored.version, changed, supports_routes=True, **abilities))
            return await list_routes(world)

        await world.boot(managers=1, workers=0)
        known = "a.example/api:8000,allow=10.0.0.0/8,tls=off"
        full = parse_route(f"{known},allow_scope=/api/admin,strip_prefix=on,timeout=1h,compress=on")
        spec = evolve(service("web", ""), task=TaskSpec(ProcessSpec(("sleep", "9"))), routes=(full,))
        await world.ask("m1", CreateService(spec))
        assert set(await update(known, ROUTE)) == {format_route(full), ROUTE}
        assert await update(known, supports_route_options=True) == [known]

    assert_no_violations("1", story)


def test_only_a_current_client_resets_the_ingress_settings() -> None:
    async def story(world: World, docker: Docker) -> None:
        async def write(ingress: IngressSettings, *, supports_routes: bool) -> IngressSettings:
            cluster = await world.ask("m1", GetCluster())
            request = UpdateClusterSettings(cluster.version, evolve(cluster.settings, ingress=ingress), supports_routes)
            return (await world.ask("m1", request)).settings.ingress

        custom = IngressSettings(acme_url="https://ca.example/directory", http_port=8080)
        assert await write(custom, supports_routes=True) == custom
        version = (await docker.get("/swarm"))["Version"]["Index"]
        await docker.post("/swarm/update", {"Orchestration": {"TaskHistoryRetentionLimit": 1}}, version=version)
        assert await write(IngressSettings(), supports_routes=False) == custom
        with pytest.raises(SwarmError, match="--acme-url"):
            await write(IngressSettings(acme_url="http://ca.example"), supports_routes=True)
        assert await write(IngressSettings(), supports_routes=True) == IngressSettings()

    run_on_cluster(story)


def test_only_a_current_client_turns_the_proxy_protocol_off() -> None:
    async def story(world: World, docker: Docker) -> None:
        async def write(is_on: bool, *, is_current: bool) -> bool:
            cluster = await world.ask("m1", GetCluster())
            ingress = IngressSettings(trusted_proxies=("10.0.1.0/24",), has_proxy_protocol=is_on)
            request = UpdateClusterSettings(
                cluster.version, evolve(cluster.settings, ingress=ingress), True, is_current
            )
            return (await world.ask("m1", request)).settings.ingress.has_proxy_protocol

        assert await write(True, is_current=True)
        version = (await docker.get("/swarm"))["Version"]["Index"]
        await docker.post("/swarm/update", {"Orchestration": {"TaskHistoryRetentionLimit": 1}}, version=version)
        assert await write(False, is_current=False)
        assert not await write(False, is_current=True)

    run_on_cluster(story)


def test_deployer_keeps_a_hidden_auth_secret_but_cannot_use_it_elsewhere() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        laptop = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        await world.ask("m1", CreateFile(FileKind.SECRET, "bank_logins", b"bob:pw"), to="files")
        protected = parse_route(f"{ROUTE},auth=bank_logins")
        await world.ask("m1", CreateService(service("web", "web:1", routes=(protected,))))
        await trio.sleep(5)
        async with laptop.link("m1") as link:

            async def add_route(route: Route) -> None:
                seen = (await link.ask(GetService("shop_web"), timeout_s=30)).service
                assert "bank_logins" not in repr(seen)
                spec = evolve(seen.spec, routes=(*seen.spec.routes, route))
                await link.ask(UpdateService(seen.id, seen.version, spec, supports_routes=True), timeout_s=30)

            await add_route(parse_route("b.example:80,tls=off"))
            assert await list_routes(world) == [format_route(protected), "b.example:80,tls=off"]
            await trio.sleep(5)
            with pytest.raises(SwarmError, match=r"\*\*\*"):
                await add_route(Route("c.example", 80, auth="***", has_tls=False))
            with pytest.raises(SwarmError, match="bank_logins") as refused:
                await add_route(evolve(protected, host="c.example"))
            assert refused.value.code is ErrorCode.DENIED

    assert_no_violations("1", story)


def test_random_scenarios_revoke_clients_during_releases_and_before_rollbacks() -> None:
    missing = {"client revoked during a release", "rollback after a revocation"}
    for seed in range(1, 11):
        outcome = Setting(1, 1, 1.0, features="releases,routes,revocations", is_brief=True).run(str(seed))
        assert outcome.violations == [], f"seed {seed}"
        missing -= set(outcome.probes)
        if not missing:
            return
    pytest.fail(f"no scenario reached {missing}")
