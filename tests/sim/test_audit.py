"""Tests the audit log of a whole cluster: what each access path records, and which failures the log survives."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
import trio
import trio.lowlevel
from attrs import evolve

from swarm.actors.control import requests
from swarm.actors.control.audit import WORKER_RECORDS_BURST
from swarm.actors.exec.exec import ExecRelay
from swarm.actors.store.messages import ProposeChanges
from swarm.actors.store.store import StoreActor
from swarm.executors.exec import ExecSpec, FileCopySpec
from swarm.model.audit import AuditRecord, AuditResult, Retention
from swarm.model.changes import Update
from swarm.model.ids import Instant, NodeId
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, Role
from swarm.model.users import UserRole
from swarm.plan.audit.backlog import AUDIT_BURST_RECORDS
from swarm.plan.audit.query import AuditQuery
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World, run_world
from swarm.wire.local_link import open_link_over_transport
from swarm.wire.messages.audit import ReadAudit, SubmitRecords
from swarm.wire.messages.control import CreateService, GetService, GetToken, ListServices, RemoveService, UpdateService
from swarm.wire.messages.events import FollowEvents
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.images import GetImageOrigin
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.messages.node import StopNode
from swarm.wire.messages.secrets import CreateFile, RemoveFiles, UpdateFile
from swarm.wire.messages.users import LogIn, RemoveUsers
from swarm.wire.messages.volumes import SetVolumeReplication
from tests.actors.engine_api.clients import docker
from tests.actors.engine_api.users.laptops import log_in

ASK_S = 10.0


def build_spec(name: str) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ContainerSpec("nginx")))


async def read_log(world: World, through: str = "m1", **filters: Any) -> list[AuditRecord]:
    await trio.sleep(1.5)  # refusals at followers are sent once a second
    async with world.stream(through, ReadAudit(AuditQuery(**filters)), to="audit") as inlet:
        return [record async for batch in inlet for record in batch.records]


def summarize(records: list[AuditRecord]) -> list[str]:
    return [" ".join([record.user, record.action, *record.objects, record.result]) for record in records]


def get_time(world: World) -> Instant:
    return world.nodes["m1"].machine.clock.now()


def test_node_local_read_is_not_recorded_as_a_denial() -> None:
    """`svc create` tries such reads for every image, and falls back to its own machine."""

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        async with anna.link() as link:
            for request in (GetImageOrigin("nginx"), StopNode()):
                with pytest.raises(SwarmError, match="applies to a single node"):
                    await link.ask(request, timeout_s=ASK_S)
        assert [record.action for record in await read_log(world) if record.result is AuditResult.DENIED] == [
            "node.stop"
        ]

    assert run_world("1", story).violations == []


@pytest.mark.parametrize("manager", ["m1", "m2"])
def test_each_access_path_leaves_one_record(manager: str) -> None:
    """Covers requests sent to the leader and requests that a follower forwards."""

    async def story(world: World) -> None:
        await world.boot(managers=2, workers=0)
        await trio.sleep(1)
        began = get_time(world)
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        await trio.sleep(1)
        await world.ask(manager, CreateFile(FileKind.SECRET, "blog_key", b"hunter2"), to="files")
        token = (await world.ask(manager, GetToken(Role.WORKER))).token
        await world.backup(manager)
        async with docker(world, manager) as client:
            await client.post("/networks/create", {"Name": "blog_net", "Driver": "overlay"})
        async with anna.link(manager) as link:
            await link.ask(CreateService(build_spec("shop_web"), plan_only=True), timeout_s=ASK_S)
            await link.ask(CreateService(build_spec("shop_web")), timeout_s=ASK_S)
            await link.ask(ListServices(), timeout_s=ASK_S)
            for refused in (
                CreateService(build_spec("shop_web")),
                CreateService(build_spec("blog_web"), plan_only=True),
                RemoveFiles(FileKind.SECRET, ("blog_key",)),
            ):
                with pytest.raises(SwarmError):
                    await link.ask(refused, timeout_s=ASK_S)
        async with anna.docker(manager) as client:
            await client.delete("/services/shop_web")
            assert (
                await client.refusal(
                    "POST", "/services/create", {"Name": "blog_x", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}}
                )
            )[0] == 403
            assert (await client.refusal("GET", "/swarm"))[0] == 403
        records = await read_log(world, manager, since=began)
        assert summarize(records) == [
            "m1 user.create user/anna ok",
            "@anna user.login user/anna ok",
            f"{manager} secret.create secret/blog_key ok",
            f"{manager} token.read token/worker allowed",
            f"{manager} cluster.backup allowed",
            f"{manager} network.create network/blog_net ok",
            "@anna service.create service/shop_web ok",
            "@anna service.create service/shop_web failed",
            "@anna service.create service/blog_web denied",
            "@anna secret.remove secret/blog_key denied",
            "@anna service.remove service/shop_web ok",
            "@anna service.create service/blog_x denied",
            "@anna docker.request denied",
        ]
        assert records[5].source == "Docker's API on the local socket"
        assert all(":" in record.source for record in records if record.user == "@anna")
        assert "hunter2" not in repr(records) and token not in repr(records)
        assert len(await read_log(world, user="anna", object="shop_*", results=(AuditResult.OK,))) == 2
        assert await read_log(world, since=began, until=records[3].at, limit=2) == records[2:4]

    assert run_world("ways", story).violations == []


def test_only_admins_read_the_log() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        for name, access, stacks in (("anna", UserRole.DEPLOYER, ("shop",)), ("ada", UserRole.ADMIN, ())):
            async with (await log_in(world, name, access, *stacks)).link() as link:
                with suppress(SwarmError):
                    async with link.stream(ReadAudit()) as inlet:
                        assert (await inlet.receive()).records and name == "ada"
        assert summarize(await read_log(world, action="audit")) == ["@anna audit.read denied"]

    assert run_world("admins", story).violations == []


def test_denial_inside_a_write_is_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(*arguments: object) -> None:
        raise SwarmError(ErrorCode.DENIED, "over quota")

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        monkeypatch.setattr(requests, "authorize_changes", deny)
        with pytest.raises(SwarmError):
            await world.ask("m1", CreateService(build_spec("web")))
        [record] = await read_log(world, object="web")
        assert (record.result, record.detail) == (AuditResult.DENIED, "over quota")

    assert run_world("inside", story).violations == []


def test_no_op_requests_do_not_use_the_retention_of_changes() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        await world.ask("m1", CreateService(build_spec("web")))
        await world.ask("m1", CreateFile(FileKind.CONFIG, "page", b"x"), to="files")
        await world.ask("m1", SetVolumeReplication("data", 1, may_create=True))
        await trio.sleep(1)
        began = get_time(world)
        for _ in range(2):
            service = (await world.ask("m1", GetService("web"))).service
            await world.ask("m1", UpdateService(service.id, service.version, service.spec))
            await world.ask("m1", UpdateFile(FileKind.CONFIG, "page", b"x"), to="files")
            await world.ask("m1", SetVolumeReplication("data", 1))
            await trio.sleep(2)
        records = await read_log(world, since=began)
        assert [(one.result, one.retention) for one in records] == [(AuditResult.UNCHANGED, Retention.REJECTIONS)] * 6

    assert run_world("no-op", story).violations == []


@pytest.mark.parametrize("node", ["m1", "m2", "w1"])
def test_exec_and_copy_are_committed_before_they_start(monkeypatch: pytest.MonkeyPatch, node: str) -> None:
    async def story(world: World) -> None:
        committed: list[str] = []

        async def run(*arguments: object) -> None:
            records = [record for page in world.checkers.store.audit.list_pages() for record in page.records]
            committed.append([one.detail for one in records if one.retention is Retention.ACCESS][-1])

        monkeypatch.setattr(ExecRelay, "_relay_exec", run)
        await world.boot(managers=2, workers=1)
        await world.converge(within_s=30, stays_s=1)  # Without a link to the leader, the record would be stored later.
        for wanted in (ExecSpec(("ls", "a b"), user="root"), FileCopySpec("/etc")):
            async with world.stream(node, RunExec("web.1", wanted, "s"), to="exec") as inlet:
                assert [item async for item in inlet] == []
        async with docker(world, node) as client:  # the machine has no engine
            await client.ask("POST", "/containers/abc/exec", {"cmd": ["id"]})
            await client.ask("PUT", "/containers/abc/archive?path=/tmp")
            await client.ask("POST", "/containers/abc/stop")
        assert committed == ["as root: ls 'a b'", "/etc"]
        assert summarize(await read_log(world, user=node, results=(AuditResult.ALLOWED,))) == [
            f"{node} task.exec task/web.1 allowed",
            f"{node} task.copy-out task/web.1 allowed",
            f"{node} container.exec container/abc allowed",
            f"{node} container.copy-in container/abc allowed",
        ]

    assert run_world("exec", story).violations == []


def test_exec_without_a_leader_runs_and_is_recorded_once_there_is_one(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World) -> None:
        async def run(*arguments: object) -> None:
            pass

        monkeypatch.setattr(ExecRelay, "_relay_exec", run)
        await world.boot(managers=2, workers=0)
        await trio.sleep(2)
        await world.crash("m2")
        async with world.stream("m1", RunExec("web", ExecSpec(("id",)), "s"), to="exec") as inlet:
            assert [item async for item in inlet] == []
        await trio.sleep(15)
        world.start("m2")
        await trio.sleep(20)
        assert summarize(await read_log(world, action="task")) == ["m1 task.exec task/web allowed"]

    assert run_world("no leader", story).violations == []


def test_admin_requests_to_an_engine_are_recorded() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        async with (await log_in(world, "ada", UserRole.ADMIN)).docker() as client:
            await client.ask("GET", "/images/json")
            await client.ask("POST", "/containers/create", {"Image": "x"})
            await client.ask("POST", "/volumes/create", {"Name": "x"})
            await client.ask("POST", "/build?buildargs=hunter2")
        assert [record.detail for record in await read_log(world, action="engine")] == [
            "POST /containers/create",
            "POST /volumes/create",
            "POST /build",
        ]

    assert run_world("engine", story).violations == []


def test_flood_of_refusals_is_coalesced_counted_and_rate_limited() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        vic = await log_in(world, "vic", UserRole.VIEWER)
        await trio.sleep(2)
        first_index, began_s = world.checkers.store.version, trio.current_time()
        async with vic.link() as link:
            for number in range(300):
                for request in (RemoveService(f"s{number}"), LogIn("wrong", b"")):
                    with suppress(SwarmError):
                        await link.ask(request, timeout_s=ASK_S)
                await trio.sleep(0.01)
        took_s = trio.current_time() - began_s
        records = [one for one in await read_log(world, user="vic") if one.retention is Retention.REJECTIONS]
        assert sum(record.count for record in records) == 600
        assert any(record.result is AuditResult.DROPPED for record in records)
        assert len(records) <= AUDIT_BURST_RECORDS + 2 * took_s + 3
        assert world.checkers.store.version - first_index <= took_s + 2

    assert run_world("flood", story).violations == []


def test_invalid_anonymous_login_is_recorded_without_the_token() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=2, workers=0)
        token = (await world.ask("m1", GetToken(Role.WORKER))).token  # well-formed, but not for a login
        outside = world.nodes["m1"].ports
        assert outside is not None
        async with outside.open_net() as net:
            address = world.nodes["m2"].machine.address
            async with open_link_over_transport(
                await net.dial(address, anonymous=True, timeout_s=ASK_S), address
            ) as link:
                for request in (LogIn(token, b""), ListServices()):
                    with suppress(SwarmError):
                        await link.ask(request, timeout_s=ASK_S)
        records = await read_log(world, user="anonymous")
        assert summarize(records) == [
            "anonymous node.join node/" + world.nodes["m2"].node_id + " ok",
            "anonymous user.login denied",
            "anonymous control.service.list denied",
        ]
        assert token.rpartition("-")[2] not in repr(records)

    assert run_world("strangers", story).violations == []


def test_worker_cannot_forge_records_or_flood_the_log() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        leader = world.nodes["w1"].find_actor("node/exec")._node._find_audit_actor()
        forged = AuditRecord(Instant(1.0), "@ada", "x", "service.remove", user="@ada")
        accepted = 0
        with pytest.raises(SwarmError, match="too many"):
            while True:
                await leader.ask(SubmitRecords((forged,) * 50), timeout_s=ASK_S)
                accepted += 50
        records = await read_log(world, action="service")
        assert len(records) == accepted == WORKER_RECORDS_BURST
        assert {(one.user, one.result, one.retention) for one in records} == {("w1", "allowed", Retention.ACCESS)}

    assert run_world("forged", story).violations == []


def test_log_survives_a_leader_change_snapshots_restarts_and_a_restore() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=0)
        await world.compact_often(5, 2)
        for number in range(12):
            await world.ask("m1", CreateNetwork(f"n{number}"))
        expected = await read_log(world, action="network")
        assert len(expected) == 12
        await world.crash("m1")
        await trio.sleep(5)
        assert await read_log(world, "m2", action="network") == expected
        for name in ("m2", "m3"):
            await world.crash(name)
        for name in ("m1", "m2", "m3"):
            world.start(name)
        await trio.sleep(10)
        assert await read_log(world, action="network") == expected
        backup = await world.backup("m1")
        for name in ("m1", "m2", "m3"):
            await world.crash(name)
        world.replace("m1")
        await world.restore("m1", backup)
        world.start("m1")
        await world.nodes["m1"].ready.wait()
        await trio.sleep(2)
        assert await read_log(world, action="network") == expected

    assert run_world("survives", story).violations == []


async def set_version(world: World, version: int) -> None:
    node = world.checkers.store.node(NodeId(world.nodes["m2"].node_id))
    assert node is not None
    change = Update(evolve(node, description=evolve(node.description, version=version)))
    await world.nodes["m1"].find_actor("node/manager/store").ref.ask(ProposeChanges(((change,),)), timeout_s=ASK_S)


def test_records_are_withheld_while_a_manager_is_older() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=2, workers=0)
        await trio.sleep(3)
        await set_version(world, 7)
        began = get_time(world)
        await world.ask("m1", CreateNetwork("during"))
        await world.ask("m1", GetToken(Role.WORKER))
        async with world.stream("m1", ReadAudit(AuditQuery(since=began)), to="audit") as inlet:
            [batch] = [batch async for batch in inlet]
        assert (batch.records, batch.older_managers) == ((), ("m2",))
        await set_version(world, 8)
        await world.ask("m1", CreateNetwork("after"))
        assert summarize(await read_log(world, since=began)) == ["m1 network.create network/after ok"]

    assert run_world("older", story).violations == []


def test_events_name_the_author_and_show_users_and_volumes() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        await trio.sleep(1)
        began = get_time(world)
        async with (await log_in(world, "ada", UserRole.ADMIN)).link() as link:
            for request in (
                CreateFile(FileKind.SECRET, "key", b"1"),
                UpdateFile(FileKind.SECRET, "key", b"2"),
                CreateNetwork("net"),
                SetVolumeReplication("data", 1, may_create=True),
            ):
                await link.ask(request, timeout_s=ASK_S)
        await world.ask("m1", RemoveUsers(("ada",)), to="people")
        async with world.stream("m1", FollowEvents(since=began, until=get_time(world))) as inlet:
            events = [f"{e.subject} {e.name} {e.action} {e.by}" async for seen in inlet for e in seen.events]
        assert events == [
            "user ada create m1",
            "user ada login @ada",
            "secret key create @ada",
            "secret key update @ada",
            "network net create @ada",
            "volume data update @ada",
            "user ada remove m1",
        ]
        async with docker(world, "m1") as client:
            assert b"ada" not in (await client.ask("GET", f"/events?since=1&until={get_time(world)}")).body

    assert run_world("events", story).violations == []


def test_simulator_notices_a_change_without_a_record(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        await world.ask("m1", CreateNetwork("net"))

    monkeypatch.setattr(StoreActor, "_attach_audit_records", lambda *arguments: None)
    assert "has no audit record" in run_world("planted", story).violations[0]
