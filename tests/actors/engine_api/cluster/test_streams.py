"""Streaming logs and events through the Docker API."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

import h11
import trio

from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.testing.executor import TaskScript
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.actors.engine_api.clients import Docker, docker, run_on_cluster


def make_logging_spec(name: str = "web", **fields: Any) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ProcessSpec(("talk",))), **fields)


def parse_frames(data: bytes) -> list[tuple[int, bytes]]:
    """Return the stream number and the payload of each multiplexed frame."""
    found = []
    while data:
        length = int.from_bytes(data[4:8], "big")
        assert data[1:4] == bytes(3)
        found.append((data[0], data[8 : 8 + length]))
        data = data[8 + length :]
    return found


@asynccontextmanager
async def open_streaming_request(world: World, node: str, target: str) -> AsyncGenerator[Docker, None]:
    """Send a streaming GET request and yield the client once it has received the response headers."""
    async with docker(world, node) as client:
        await client.client.stream.send_all(f"GET {target} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        client.client.http.send(h11.Request(method="GET", target=target, headers=[("Host", "x")]))
        client.client.http.send(h11.EndOfMessage())
        assert isinstance(await client.client.event(), h11.Response)
        yield client


def test_each_log_line_is_a_frame_with_the_requested_fields() -> None:
    async def story(world: World, docker: Docker) -> None:
        world.script = lambda workload: TaskScript(out=("a", "b"), err=("c",))
        await world.ask("m1", CreateService(make_logging_spec()))
        await world.converge(within_s=60)
        got = await docker.ask("GET", "/v1.41/services/web/logs", stdout="1", stderr="1")
        assert sorted(parse_frames(got.body)) == [(1, b"a\n"), (1, b"b\n"), (2, b"c\n")]
        assert got.headers["content-type"] == "application/vnd.docker.raw-stream"
        (task,) = await docker.get("/tasks")
        query = {"stdout": "true", "stderr": "0", "tail": "1", "details": "1", "timestamps": "1"}
        got = await docker.ask("GET", f"/v1.42/tasks/{task['ID']}/logs", **query)
        assert got.headers["content-type"] == "application/vnd.docker.multiplexed-stream"
        ((stream, line),) = parse_frames(got.body)
        at, details, text = line.decode().split(" ")
        assert (stream, text, len(at)) == (1, "b\n", len("2026-12-23T12:39:59.491224297Z"))
        ids = {"node": task["NodeID"], "service": task["ServiceID"], "task": task["ID"]}
        assert details == ",".join(f"com.docker.swarm.{name}.id={id}" for name, id in ids.items())

    run_on_cluster(story)


def test_invalid_log_request_is_rejected_before_streaming_starts() -> None:
    async def story(world: World, docker: Docker) -> None:
        await world.ask("m1", CreateService(make_logging_spec()))
        for path, query, status in (
            ("/services/web/logs", {}, 400),
            ("/services/web/logs", {"stdout": "1", "tail": "x"}, 400),
            ("/services/web/logs", {"stdout": "1", "since": "nan"}, 400),
            ("/services/gone/logs", {"stdout": "1"}, 404),
            ("/tasks/gone/logs", {"stdout": "1"}, 404),
        ):
            assert (await docker.refusal("GET", path, **query))[0] == status

    run_on_cluster(story)


def test_a_follower_gets_each_line_once_when_the_leader_changes() -> None:
    async def story(world: World, _: Docker) -> None:
        world.script = lambda workload: TaskScript(out=(f"{workload.slot}",))
        await world.ask("m1", CreateService(make_logging_spec()))
        await world.converge(within_s=60)
        assert world.leader is not None
        leader = world.leader.name
        other = next(name for name in ("m1", "m2", "m3") if name != leader)
        async with open_streaming_request(world, other, "/services/web/logs?stdout=1&follow=1") as client:
            received = b""
            while not received:
                received += (await client.client.event()).data
            await world.crash(leader)
            await trio.sleep(20)
            web = await get_via_node(world, other, "/services/web")
            spec = {**web["Spec"], "Mode": {"Replicated": {"Replicas": 2}}}
            async with docker(world, other) as second:
                await second.post("/services/web/update", spec, version=web["Version"]["Index"])
            with trio.fail_after(60):
                while len(parse_frames(received)) < 2:
                    received += (await client.client.event()).data
        assert parse_frames(received) == [(1, b"1\n"), (1, b"2\n")]

    run_on_cluster(story, managers=3, workers=1)


async def get_via_node(world: World, node: str, path: str) -> Any:
    async with docker(world, node) as client:
        return await client.get(path)


def test_events_report_what_changed() -> None:
    async def story(world: World, client: Docker) -> None:
        await client.post("/secrets/create", {"Name": "old", "Data": "YQ=="})
        target = "/events?since=1&filters=%7B%22scope%22%3A%5B%22swarm%22%5D%7D"
        async with open_streaming_request(world, "m1", target) as listener:
            await world.ask("m1", CreateService(make_logging_spec(mode=Replicated(1))))
            web = await client.get("/services/web")
            spec = {**web["Spec"], "Mode": {"Replicated": {"Replicas": 3}}}
            await client.post("/services/web/update", spec, version=web["Version"]["Index"])
            await client.delete("/secrets/old")
            await client.delete("/services/web")
            received = b""
            with trio.fail_after(60):
                while b'"remove","Actor":{"ID":"' + web["ID"].encode() not in received:
                    received += (await listener.client.event()).data
        events = [json.loads(line) for line in received.splitlines()]
        seen = [(each["Type"], each["Action"], each["Actor"]["Attributes"]) for each in events]
        assert seen == [
            ("node", "create", {"name": "m1"}),
            ("secret", "create", {"name": "old"}),
            ("service", "create", {"name": "web"}),
            ("service", "update", {"name": "web", "replicas.new": "3", "replicas.old": "1"}),
            ("secret", "remove", {"name": "old"}),
            ("service", "remove", {"name": "web"}),
        ]

    run_on_cluster(story)


def test_event_stream_ends_at_the_until_time() -> None:
    async def story(world: World, docker: Docker) -> None:
        await world.ask("m1", CreateService(make_logging_spec()))
        filters = {"type": {"service": True}, "service": {"we": True}}
        got = await docker.ask("GET", "/events", since="1", until="2", filters=filters)
        assert (got.status, got.body) == (200, b"")

    run_on_cluster(story)
