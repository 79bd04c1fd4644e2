"""Users call the Docker API from their own machines, through any manager, with their own permissions and identity."""

from __future__ import annotations

import json
from typing import Any

import pytest
import trio

from swarm.actors.engine_api.users.rights import LOCAL_ONLY_PATHS, get_required_role
from swarm.model.states import FileKind
from swarm.model.users import UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import ListRevisions, ListServices
from swarm.wire.messages.secrets import CreateFile
from swarm.wire.messages.users import RemoveUsers, WriteUser
from tests.actors.engine_api.users.laptops import Laptop, log_in
from tests.actors.engine_api.users.test_rights import list_routes


def service(name: str, **container: Any) -> dict[str, Any]:
    return {"Name": name, "TaskTemplate": {"ContainerSpec": {"Image": "nginx", **container}}}


def test_each_role_is_authorized_according_to_the_route_table() -> None:
    """Requests every route from a real manager. The status is 403 if and only if the role lacks permission."""

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        for name, access, stacks in (
            ("vic", UserRole.VIEWER, ()),
            ("anna", UserRole.DEPLOYER, ("x",)),
            ("ada", UserRole.ADMIN, ()),
        ):
            laptop = await log_in(world, name, access, *stacks)
            for method, pattern in list_routes():
                path = pattern.replace("{id}", "x").replace("{name}", "x")
                if method == "HEAD" or (access is UserRole.ADMIN and path == "/events"):
                    continue
                query = "?until=1" if path == "/events" else ""
                async with laptop.docker() as docker:
                    got = await docker.ask(method, path + query, None if method == "GET" else {"Name": "x"})
                refused = path in LOCAL_ONLY_PATHS or access < get_required_role(method, path)
                assert (got.status == 403) is refused, (name, method, path, got)
                assert not refused or name in got.body.decode() or path in LOCAL_ONLY_PATHS

    assert run_world("rights", story).violations == []


def test_deployer_changes_their_own_stack_and_is_recorded_as_author() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=2, workers=1)
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        await trio.sleep(1)  # wait for the new user to replicate to the other manager
        for number, manager in enumerate(("m1", "m2")):
            async with anna.docker(manager) as docker:
                name = f"shop_{number}"
                made = await docker.post("/services/create", service(name))
                status, text = await docker.refusal("POST", "/services/create", service(f"bank_{number}"))
                assert status == 403 and "anna may not change" in text and "stacks owned by anna: shop" in text
                bind = {"Type": "bind", "Source": "/", "Target": "/host"}
                status, text = await docker.refusal("POST", "/services/create", service("shop_x", Mounts=[bind]))
                assert status == 403 and "needs host privileges (binds)" in text
                shown = await docker.get(f"/services/{made['ID']}")
                spec, version = shown["Spec"] | {"Labels": {"a": "b"}}, str(shown["Version"]["Index"])
                await docker.post(f"/services/{made['ID']}/update", spec, version=version)
            first, second = await world.ask("m1", ListRevisions(name))
            assert {first.author, second.author} == {"@anna"}
        assert len(await world.ask("m1", ListServices())) == 2

    assert run_world("deployer", story).violations == []


def test_deployer_cannot_see_secret_names_of_other_stacks() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        ada = await log_in(world, "ada", UserRole.ADMIN)
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        for name in ("shop_key", "bank_key"):
            await world.ask("m1", CreateFile(FileKind.SECRET, name, b"x"), to="files")
        async with ada.docker() as docker:
            ids = {each["Spec"]["Name"]: each["ID"] for each in await docker.get("/secrets")}
            for stack in ("shop", "bank"):
                file = {"Name": "key", "UID": "0", "GID": "0", "Mode": 292}
                use = {"SecretID": ids[f"{stack}_key"], "SecretName": f"{stack}_key", "File": file}
                await docker.post("/services/create", service(f"{stack}_web", Secrets=[use]))
            assert b"bank_key" in (await docker.ask("GET", "/services")).body
        await trio.sleep(1)  # wait for the tasks to be created; no node here runs containers
        now = world.nodes["m1"].machine.clock.now()
        async with anna.docker() as docker:
            assert [each["Spec"]["Name"] for each in await docker.get("/secrets")] == ["shop_key"]
            status, text = await docker.refusal("GET", f"/secrets/{ids['bank_key']}")
            assert status == 403 and "anna" in text
            for path in (
                "/services",
                "/services/bank_web",
                "/services/shop_web",
                "/tasks",
                f"/events?since=1&until={now}",
            ):
                body = (await docker.ask("GET", path)).body
                assert b"bank_key" not in body
                assert (b"shop_key" in body) is (path != "/services/bank_web"), path

    assert run_world("secrets", story).violations == []


@pytest.mark.parametrize("change", ["removed", "revoked", "demoted"])
def test_revoked_access_takes_effect_within_a_second_on_every_manager(change: str) -> None:
    """This includes requests in progress, here an event stream through each manager."""

    async def ended(laptop: Laptop, manager: str, begun: trio.Event, over: list[float]) -> None:
        async with laptop.docker(manager) as docker:
            await docker.client.stream.send_all(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n")
            assert (await docker.client.stream.receive_some()).startswith(b"HTTP/1.1 200")
            begun.set()
            while await docker.client.stream.receive_some():
                pass
            over.append(trio.current_time())

    async def story(world: World) -> None:
        await world.boot(managers=3, workers=0)
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        await trio.sleep(1)
        over: list[float] = []
        async with trio.open_nursery() as nursery:
            for manager in ("m1", "m2", "m3"):
                begun = trio.Event()
                nursery.start_soon(ended, anna, manager, begun, over)
                await begun.wait()
            began = trio.current_time()
            await world.ask(
                "m1",
                {
                    "removed": RemoveUsers(("anna",)),
                    "revoked": WriteUser("anna", is_new=False, revokes=True),
                    "demoted": WriteUser("anna", UserRole.VIEWER, (), is_new=False, invites=False),
                }[change],
                to="people",
            )
        assert len(over) == 3 and max(over) - began < 1.0
        for manager in ("m1", "m2", "m3"):
            if change == "demoted":
                async with anna.docker(manager) as docker:
                    assert (await docker.refusal("POST", "/services/create", service("shop_a")))[0] == 403
                continue
            async with anna.link(manager) as link:
                with pytest.raises(SwarmError) as caught:
                    await link.ask(ListServices(), timeout_s=10)
                assert caught.value.code is ErrorCode.DENIED and "no longer valid" in caught.value.text

    assert run_world(f"out {change}", story).violations == []


def test_docker_client_gets_a_displayable_permission_error() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        vic = await log_in(world, "vic", UserRole.VIEWER)
        async with vic.docker() as docker:
            got = await docker.ask("POST", "/containers/create", {"Image": "x"})
            assert got.status == 403 and got.headers["api-version"]
            assert json.loads(got.body)["message"] == (
                "vic is a viewer, but POST /containers/create of Docker's API requires an admin; an admin can "
                "change the role with `swarm user update vic --role admin`"
            )

    assert run_world("refusal", story).violations == []


def test_docker_inspect_gets_past_volumes_and_plugins_to_a_service() -> None:
    """`docker inspect NAME` tries each type of object in turn, and gives up at any error other than 404."""

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        async with anna.docker() as docker:
            await docker.post("/services/create", service("shop_web"))
            for path in ("/volumes/shop_web", "/plugins/shop_web/json"):
                status, text = await docker.refusal("GET", path)
                assert status == 404 and "only admins" in text
            assert (await docker.get("/services/shop_web"))["Spec"]["Name"] == "shop_web"

    assert run_world("inspect", story).violations == []
