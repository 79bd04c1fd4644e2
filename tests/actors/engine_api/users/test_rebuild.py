"""An engine gets only what was checked: requests of users without the admin role are rebuilt from known fields."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, TypeAlias

import pytest
import trio
import trio.testing
from attrs import define, evolve, field

from swarm.actors.engine_api.remote_containers import RemoteContainers
from swarm.actors.engine_api.users.inspection import filter_container_inspection
from swarm.http.server import HttpServer
from swarm.http.values import ConnectionTakeover, HandlerResult, HttpRequest, json_response
from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import MountType
from swarm.model.users import User, UserRole
from swarm.testing.sim.ports import SimPorts
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.users import WriteUser
from tests.actors.engine_api.users.laptops import Laptop, log_in
from tests.http.client import ReceivedResponse

CONTAINER = "c" * 64
EXEC = "e" * 64


@define
class Engine:
    """Records each request with its body, and the bytes that follow the start of an exec instance."""

    requests: list[tuple[HttpRequest, bytes]] = field(factory=list)
    start_status: bytes = b"101 UPGRADED"
    stdin: bytes = b""

    async def answer(self, request: HttpRequest) -> HandlerResult:
        body = await request.body.read()
        assert isinstance(body, bytes)
        if request.path != "/_ping":
            self.requests.append((request, body))
        return ConnectionTakeover(self._attach) if request.path.endswith("/start") else json_response({"Id": EXEC})

    async def _attach(self, client: Any) -> None:
        await client.send_all(b"HTTP/1.1 " + self.start_status + b"\r\n\r\n")
        with trio.move_on_after(1):
            while data := await client.receive_some():
                self.stdin += data


Story: TypeAlias = Callable[[World, Laptop, Engine], Awaitable[None]]


@asynccontextmanager
async def open_engine(monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[Engine, None]:
    """Give every node this engine, and let `NAME.1` be the container of the service NAME."""
    engine = Engine()

    async def find_task(elsewhere: RemoteContainers, name: str) -> Task | None:
        view = elsewhere.cluster.manager.view()
        service = view.get_service_by_name(name.removesuffix(".1"))
        tasks = [] if service is None else [*view.tasks_of_service(service.id)]
        return evolve(tasks[0], status=evolve(tasks[0].status, handle=CONTAINER)) if tasks else None

    async with trio.open_nursery() as nursery:

        async def dial(ports: SimPorts) -> trio.abc.HalfCloseableStream:
            ours, theirs = trio.testing.memory_stream_pair()
            nursery.start_soon(HttpServer(engine.answer).serve_connection, theirs)
            return ours

        monkeypatch.setattr(SimPorts, "dial_engine", dial)
        monkeypatch.setattr(RemoteContainers, "find_task", find_task)
        monkeypatch.setattr(RemoteContainers, "get_engine", lambda self, node_id: self.own)
        yield engine
        nursery.cancel_scope.cancel()


def run_as_deployer(monkeypatch: pytest.MonkeyPatch, story: Story) -> None:
    async def run(world: World) -> None:
        async with open_engine(monkeypatch) as engine:
            await world.boot(managers=1, workers=0)
            for name in ("shop_web", "blog_web"):
                await world.ask("m1", CreateService(ServiceSpec(name, TaskSpec(ContainerSpec("nginx")))))
            anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
            await trio.sleep(1)
            engine.requests.clear()
            await story(world, anna, engine)

    assert run_world("rebuild", run).violations == []


async def send(
    laptop: Laptop, method: str, target: str, body: bytes = b"", *headers: tuple[str, str]
) -> ReceivedResponse:
    async with laptop.docker() as docker:
        return await docker.client.ask(method, target, body, *headers)


def test_exec_is_checked_as_the_engine_would_read_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World, anna: Laptop, engine: Engine) -> None:
        target = "/containers/shop_web.1/exec"
        for keys in (b'"privileged":true', b'"Privileged":false,"PRIVILEGED":true', rb'"Pr\u0069vileged":true'):
            assert (await send(anna, "POST", target, b'{"Cmd":["id"],' + keys + b"}")).status == 403
        for body in (b'{"Cmd":["id"],"Privileged":1}', b'{"Cmd":"id"}', rb'{"Cmd":["\ud800"]}', b"[" * 100_000, b"{}"):
            assert (await send(anna, "POST", target, body)).status == 400
        assert (await send(anna, "POST", "/containers/blog_web.1/exec", b'{"Cmd":["id"]}')).status == 403
        assert engine.requests == []
        body = '{"Cmd":["date"],"cmd":["echo","x"],"U\u017fer":"1","Future":true}'.encode()
        assert (await send(anna, "POST", target + "?a=b", body, ("X-Other", "1"))).status == 200
        [(request, received)] = engine.requests
        assert request.target == f"/containers/{CONTAINER}/exec" and not request.header("X-Other")
        assert json.loads(received) == {"Cmd": ["echo", "x"], "User": "1"}

    run_as_deployer(monkeypatch, story)


def test_only_known_parameters_reach_the_engine(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World, anna: Laptop, engine: Engine) -> None:
        await send(anna, "POST", "/containers/shop_web.1/exec", b'{"Cmd":["id"]}')
        form = ("Content-Type", "application/x-www-form-urlencoded")
        ours, theirs = "/containers/shop_web.1", f"/containers/{CONTAINER}"
        for method, sent, expected in (
            ("GET", f"/v1.41{ours}/logs?stdout=true&tail=5&x=1", f"/v1.41{theirs}/logs?stdout=1&tail=5"),
            ("GET", f"{ours}/stats?stream=false&stream=true", f"{theirs}/stats?stream=0"),
            ("GET", f"{ours}/top?ps_args=aux&ps_args=e", f"{theirs}/top?ps_args=aux"),
            ("GET", f"{ours}/json?x=1", f"{theirs}/json"),
            ("GET", f"{ours}/archive?path=/a;path=/b", f"{theirs}/archive?path=%2Fa%3Bpath%3D%2Fb"),
            ("PUT", f"{ours}/archive?path=/a", f"{theirs}/archive?path=%2Fa"),
            ("POST", f"/exec/{EXEC}/resize?h=24&w=80", f"/exec/{EXEC}/resize?h=24&w=80"),
            ("GET", f"/exec/{EXEC}/json?x=1", f"/exec/{EXEC}/json"),
            ("GET", "/images/json?all=true&x=1", "/images/json?all=1"),
            ("GET", "/images/a/b:1%3Fx/json", "/images/a/b:1%3Fx/json"),
            ("GET", "/distribution/a/json?x=1", "/distribution/a/json"),
        ):
            assert (await send(anna, method, sent, b"path=/other", form)).status == 200, sent
            request, body = engine.requests[-1]
            assert request.target == expected and "form" not in request.header("Content-Type")
            assert body == (b"path=/other" if method == "PUT" else b"")
        engine.requests.clear()
        for method, sent in (
            ("GET", f"{ours}/top?ps_args=-eo+ppid%3DPID,args"),
            ("GET", "/containers/blog_web.1/top"),
            ("GET", "/containers/blog_web.1/archive?path=/"),
            ("PUT", "/containers/blog_web.1/archive?path=/"),
        ):
            assert (await send(anna, method, sent)).status == 403, sent
        assert engine.requests == []

    run_as_deployer(monkeypatch, story)


def test_exec_instance_serves_only_its_creator_while_they_have_the_right(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World, anna: Laptop, engine: Engine) -> None:
        await send(anna, "POST", "/containers/shop_web.1/exec", b'{"Cmd":["id"]}')
        bob = await log_in(world, "bob", UserRole.DEPLOYER, "shop")
        await world.ask("m1", WriteUser("anna", stacks=("other",), is_new=False, invites=False), to="people")
        await trio.sleep(1)
        for method, verb in (("POST", "start"), ("POST", "resize"), ("GET", "json")):
            assert (await send(bob, method, f"/exec/{EXEC}/{verb}")).status == 404
        assert (await send(anna, "POST", f"/exec/{EXEC}/start", b"{}")).status == 403
        assert len(engine.requests) == 1

    run_as_deployer(monkeypatch, story)


@pytest.mark.parametrize(("status", "stdin"), [(b"101 UPGRADED", b"typed"), (b"409 Conflict", b"")])
def test_stdin_is_copied_only_after_the_engine_has_started_the_process(
    monkeypatch: pytest.MonkeyPatch, status: bytes, stdin: bytes
) -> None:
    async def story(world: World, anna: Laptop, engine: Engine) -> None:
        engine.start_status = status
        await send(anna, "POST", "/containers/shop_web.1/exec", b'{"Cmd":["cat"]}')
        async with anna.docker() as docker:
            head = f"POST /exec/{EXEC}/start HTTP/1.1\r\nHost: x\r\nUpgrade: h2c\r\nContent-Length: 12\r\n\r\n"
            await docker.client.stream.send_all(head.encode() + b'{"tty":true}typed')
            assert status in await docker.client.stream.receive_some()
            await trio.sleep(2)
        request, body = engine.requests[-1]
        assert (request.header("Upgrade"), json.loads(body), engine.stdin) == ("tcp", {"Tty": True}, stdin)

    run_as_deployer(monkeypatch, story)


def test_inspected_container_shows_no_share_password_and_no_secret_name() -> None:
    share = {"Type": "volume", "Target": "/data", "VolumeOptions": {"DriverConfig": {"Options": {"o": "pass=hunter2"}}}}
    secret = {"Type": "bind", "Source": "/run/x/blog_key", "Target": "/run/secrets/blog_key"}
    mounted = [{"Destination": one["Target"]} for one in (share, secret)]
    container = {"Id": "c", "Mounts": mounted, "HostConfig": {"Mounts": [share, secret], "Memory": 1}}
    spec = ServiceSpec(
        "shop_web", TaskSpec(ContainerSpec("nginx", mounts=(Mount(type=MountType.VOLUME, source="", target="/data"),)))
    )
    assert filter_container_inspection(User("anna", UserRole.DEPLOYER, ("shop",)), spec, container) == {
        "Id": "c",
        "Mounts": [{"Destination": "/data"}],
        "HostConfig": {"Mounts": [{"Type": "volume", "Target": "/data"}], "Memory": 1, "Binds": None},
    }
    assert filter_container_inspection(User("vic"), spec, container) == {"Id": "c", "Mounts": [], "HostConfig": {}}
