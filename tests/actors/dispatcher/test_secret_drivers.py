"""Secrets whose content comes from an engine plugin: the requests that the plugin receives, and how its failures are
reported.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from typing import Any

import pytest
import trio
from attrs import define, evolve, field

from swarm.actors.dispatcher.secret_drivers import DRIVER_TIMEOUT_S, build_secret_request, dial_secret_driver
from swarm.http.exchange import HttpLimits, HttpServerConnection, PendingResponses
from swarm.http.values import HttpRequest, Response
from swarm.model.changes import Create
from swarm.model.ids import FileNumber, RevisionNumber
from swarm.model.objects import ClusterFile, Revision
from swarm.model.specs import ContainerSpec, FileReference, Port, ServiceSpec, TaskSpec
from swarm.model.states import EndpointMode, FileKind, PortProtocol, PublishMode
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import FileContent, GetFile
from tests.actors.dispatcher.world import N1, SERVICE, Agent, World, task, world

KEY = ClusterFile(FileKind.SECRET, "key", FileNumber(1), b"", {"path": "db/key"}, driver="vault")
SPEC = ServiceSpec(
    "web",
    TaskSpec(ContainerSpec("nginx", hostname="h"), files=(FileReference(FileKind.SECRET, "key", FileNumber(1)),)),
    labels={"team": "a"},
    ports=(Port(80, 8080, PortProtocol.UDP, PublishMode.INGRESS, "http"),),
    endpoint_mode=EndpointMode.DNSRR,
)
CHANGES = (
    Create(evolve(KEY, labels={"path": "old"})),
    Create(evolve(KEY, number=FileNumber(2))),
    Create(Revision(SERVICE.id, RevisionNumber(2), SPEC)),
    Create(evolve(task(1), revision=RevisionNumber(2), slot=3)),
    Create(evolve(task(2), revision=RevisionNumber(2), slot=4)),
)


def make_secret_reply(value: bytes) -> dict[str, Any]:
    return {"Value": base64.b64encode(value).decode()}


@define
class Plugin:
    """A fake secret driver plugin, served over an in-memory connection."""

    answer: Callable[[dict[str, Any]], object]
    status: int = 200
    hangs_for: str = ""
    asked: list[dict[str, Any]] = field(factory=list)
    nursery: trio.Nursery | None = None

    async def serve(self, request: HttpRequest) -> Response:
        assert (request.method, request.path) == ("POST", "/SecretProvider.GetSecret")
        body = await request.body.read()
        assert isinstance(body, bytes)
        self.asked.append(json.loads(body))
        if self.asked[-1]["TaskID"] == self.hangs_for:
            await trio.sleep_forever()
        answer = self.answer(self.asked[-1])
        return Response(self.status, (), answer if isinstance(answer, bytes) else json.dumps(answer).encode())

    async def dial(self, name: str) -> trio.abc.Stream | None:
        assert name == "vault"
        here, there = trio.testing.memory_stream_pair()
        assert self.nursery is not None
        self.nursery.start_soon(HttpServerConnection(there, self.serve, HttpLimits(), PendingResponses()).run)
        return here


async def get(here: World, agent: Agent, task_id: str = "t1") -> FileContent:
    request = GetFile(agent.opened.session_id, task(int(task_id[1:])).id, KEY.kind, KEY.name, KEY.number)
    return await here.dispatcher.ask(request, timeout_s=60, caller=agent.who)


async def ask(plugin: Plugin, *task_ids: str) -> list[FileContent]:
    async with trio.open_nursery() as nursery:
        plugin.nursery = nursery
        async with world(*CHANGES, dial_plugin=plugin.dial) as here:
            agent = await here.ready()
            found = [await get(here, agent, id) for id in task_ids]
        nursery.cancel_scope.cancel()
    return found


async def test_driver_is_called_for_each_task_with_dockers_field_names(
    autojump_clock: trio.testing.MockClock,
) -> None:
    plugin = Plugin(lambda asked: make_secret_reply(asked["TaskID"].encode()))
    assert [content.data for content in await ask(plugin, "t1", "t2", "t1")] == [b"t1", b"t2", b"t1"]
    assert plugin.asked[0] == {
        "SecretName": "key",
        "SecretLabels": {"path": "db/key"},
        "ServiceHostname": "h",
        "ServiceID": SERVICE.id,
        "ServiceName": "web",
        "ServiceLabels": {"team": "a"},
        "TaskID": "t1",
        "TaskName": "web.3.t1",
        "TaskImage": "nginx",
        "NodeID": N1,
        "ServiceEndpointSpec": {
            "Mode": 1,
            "Ports": [{"Name": "http", "Protocol": 1, "TargetPort": 80, "PublishedPort": 8080, "PublishMode": 0}],
        },
    }


@pytest.mark.parametrize(
    ("answer", "status", "text"),
    [
        ({"Err": "sealed"}, 200, "driver vault returned an error: sealed"),
        ({"Err": "sealed" * 100}, 500, "driver vault returned an error: sealed"),
        ({}, 200, "driver vault returned an empty value"),
        ({"Value": None, "Err": None}, 200, "driver vault returned an empty value"),
        ({"Value": "no base64"}, 200, "driver vault returned an empty value"),
        ([], 200, "driver vault returned an empty value"),
        (b"not found", 404, "driver vault returned an error: HTTP status 404"),
        (make_secret_reply(bytes(500 * 1024)), 200, "driver vault returned a value of 512000 bytes"),
        (make_secret_reply(bytes(4 << 20)), 200, "driver vault: the response is longer than 2097152 bytes"),
    ],
)
async def test_driver_failure_is_reported_with_the_drivers_message(
    answer: object, status: int, text: str, autojump_clock: trio.testing.MockClock
) -> None:
    with pytest.raises(ExceptionGroup) as caught:
        await ask(Plugin(lambda _: answer, status), "t1")
    (error,) = caught.value.exceptions
    assert isinstance(error, SwarmError)
    assert (error.code, error.text.startswith(text)) == (ErrorCode.UNAVAILABLE, True), error.text
    assert len(error.text) < 400


async def test_hanging_driver_call_does_not_block_other_requests(autojump_clock: trio.testing.MockClock) -> None:
    plugin = Plugin(lambda _: make_secret_reply(b"quick"), hangs_for="t1")
    async with trio.open_nursery() as nursery:
        plugin.nursery = nursery
        async with world(*CHANGES, dial_plugin=plugin.dial) as here:
            agent = await here.ready()

            async def first() -> None:
                with pytest.raises(SwarmError, match=f"driver vault did not respond within {DRIVER_TIMEOUT_S:g} s"):
                    await get(here, agent)

            async with trio.open_nursery() as waiting:
                waiting.start_soon(first)
                await trio.testing.wait_all_tasks_blocked()
                began = trio.current_time()
                assert (await get(here, agent, "t2")).data == b"quick"
                assert trio.current_time() == began
        nursery.cancel_scope.cancel()


async def test_missing_driver_is_reported(autojump_clock: trio.testing.MockClock) -> None:
    async with world(*CHANGES) as here:
        with pytest.raises(SwarmError, match="must run on every manager") as caught:
            await get(here, await here.ready())
        assert caught.value.code is ErrorCode.UNAVAILABLE


async def test_secret_request_for_a_deleted_task_is_refused() -> None:
    async with world(*CHANGES) as here:
        with pytest.raises(SwarmError, match="task t9 no longer exists"):
            build_secret_request(here.store, KEY, task(9).id)


@define
class Machine:
    """A fake host with the given plugin sockets, and an engine with one managed plugin."""

    sockets: tuple[str, ...]
    nursery: trio.Nursery
    has_engine: bool = True
    plugin_json: bytes = b'{"Id": "abc", "Config": {"Interface": {"Socket": "s.sock"}}}'
    dialed: list[str] = field(factory=list)

    async def dial_plugin(self, socket: str) -> trio.abc.Stream | None:
        self.dialed.append(socket)
        return trio.testing.memory_stream_pair()[0] if socket in self.sockets else None

    async def dial_engine(self) -> trio.abc.Stream | None:
        here, there = trio.testing.memory_stream_pair()
        self.nursery.start_soon(HttpServerConnection(there, self.engine, HttpLimits(), PendingResponses()).run)
        return here if self.has_engine else None

    async def engine(self, request: HttpRequest) -> Response:
        if request.path != "/plugins/org/vault:1/json":
            return Response(404, (), b'{"message": "plugin not found"}')
        return Response(200, (), self.plugin_json)


@pytest.mark.parametrize(
    ("name", "sockets", "has_engine", "dialed"),
    [
        ("vault", ("vault.sock",), True, ["vault.sock"]),
        ("vault", ("vault/vault.sock",), True, ["vault.sock", "vault/vault.sock"]),
        ("org/vault:1", ("abc/s.sock",), True, ["abc/s.sock"]),
        ("vault", (), True, None),
        ("vault", (), False, None),
    ],
)
async def test_plugins_are_found_where_the_engine_finds_them(
    name: str, sockets: tuple[str, ...], has_engine: bool, dialed: list[str] | None
) -> None:
    async with trio.open_nursery() as nursery:
        machine = Machine(sockets, nursery, has_engine)
        found = await dial_secret_driver(machine, name)
        assert (found is not None) == (dialed is not None)
        assert dialed is None or machine.dialed == dialed
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("plugin_json", [b"", b"\xff", b"[]", b'{"Id": "abc"}', b'{"Id": "abc", "Config": null}'])
async def test_malformed_plugin_description_makes_the_driver_unavailable(plugin_json: bytes) -> None:
    async with trio.open_nursery() as nursery:
        with pytest.raises(SwarmError, match="org/vault:1") as caught:
            await dial_secret_driver(Machine((), nursery, plugin_json=plugin_json), "org/vault:1")
        assert caught.value.code is ErrorCode.UNAVAILABLE
        nursery.cancel_scope.cancel()
