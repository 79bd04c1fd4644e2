"""Simulated daemons in standby, which wait for a Docker client to initialize or join a cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from swarm.actors.context import NodeConfig
from swarm.actors.node.lifecycle import StartCallbacks
from swarm.actors.node.standby import run_standby
from swarm.http.server import HttpServer
from swarm.http.values import HandlerResult, HttpRequest, json_response
from swarm.model.states import Role
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.ports import SimPorts
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import ListServices
from swarm.wire.messages.node import GetNodeStatus, StopNode
from tests.actors.engine_api.clients import docker
from tests.actors.engine_api.engines import FakeEngine


class EnginePorts(SimPorts):
    """The ports of a host whose engine serves `docker ps`, and replies to `docker wait` once `exited` is set."""

    def __init__(self, machine: SimMachine, world: World, nursery: trio.Nursery) -> None:
        super().__init__(machine, world.network)
        self.exited = trio.Event()
        self._nursery = nursery
        self._server = HttpServer(FakeEngine({"/containers/json": [], "/containers/c/wait": self._wait}).answer)

    async def _wait(self, request: HttpRequest) -> HandlerResult:
        await self.exited.wait()
        return json_response({"StatusCode": 0})

    async def dial_engine(self) -> trio.abc.HalfCloseableStream:
        ours, theirs = trio.testing.memory_stream_pair()
        self._nursery.start_soon(self._server.serve_connection, theirs)
        return ours


async def _start_standby_daemon(
    world: World, name: str, nursery: trio.Nursery, stop: trio.Event, **options: Any
) -> EnginePorts:
    """Start a daemon and return once it is in standby."""
    waits = trio.Event()
    callbacks = StartCallbacks(
        waiting=lambda text: None, ready=lambda status, founded: None, standby=lambda socket: waits.set()
    )
    ports = EnginePorts(world.add(name, Role.WORKER).machine, world, nursery)
    config = NodeConfig(Path(f"/simulated/{name}"), hostname=name, standby=True, **options)
    nursery.start_soon(run_standby, config, ports, callbacks, stop)
    await waits.wait()
    return ports


async def fetch_node_id(world: World) -> str:
    """Return the node ID over a new connection, as `swarm status` does for each request."""
    world.nodes["m1"].link = None
    return (await world.ask("m1", GetNodeStatus(), to="node")).node_id


def run_standby_story(story: Callable[[World, trio.Nursery, trio.Event], Awaitable[None]]) -> None:
    """Run a story that starts standby daemons, and stop them afterward."""

    async def run(world: World) -> None:
        stop = trio.Event()
        async with trio.open_nursery() as nursery:
            await story(world, nursery, stop)
            stop.set()
            await trio.sleep(5)  # virtual time for the daemons to exit
            nursery.cancel_scope.cancel()

    assert not run_world("standby", run).violations


def test_docker_client_can_init_join_and_leave() -> None:
    async def story(world: World, nursery: trio.Nursery, stop: trio.Event) -> None:
        for name in ("m1", "m2"):
            await _start_standby_daemon(world, name, nursery, stop)
        async with docker(world, "m1") as one, docker(world, "m2") as other:
            assert (await one.get("/info"))["Swarm"]["LocalNodeState"] == "inactive"
            assert (await one.refusal("GET", "/nodes"))[0] == 503
            assert (await one.refusal("POST", "/swarm/init", {"DataPathAddr": "eth1"}))[0] == 400
            id = await one.post("/swarm/init", {"ListenAddr": "m1:2377"})
            assert [node["ID"] for node in await one.get("/nodes")] == [id]
            token = (await one.get("/swarm"))["JoinTokens"]["Worker"]
            wrong = {"RemoteAddrs": ["m1:2377"], "JoinToken": "SWARM-1-wrong"}
            for _ in range(2):
                assert (await other.refusal("POST", "/swarm/join", wrong))[0] == 400
            right = {"RemoteAddrs": ["gone:2377", "m1:2377"], "JoinToken": token, "Availability": "drain"}
            await other.post("/swarm/join", right)
            assert (await other.get("/info"))["Swarm"]["LocalNodeState"] == "active"
            assert {node["Spec"]["Availability"] for node in await one.get("/nodes")} == {"active", "drain"}
            await other.post("/swarm/leave")
            assert (await other.get("/info"))["Swarm"]["LocalNodeState"] == "inactive"

    run_standby_story(story)


def test_client_connections_survive_cluster_init_and_leave() -> None:
    """A client may keep a connection from before the cluster existed, or open one right after a response."""

    async def story(world: World, nursery: trio.Nursery, stop: trio.Event) -> None:
        ports = await _start_standby_daemon(world, "m1", nursery, stop)
        async with docker(world, "m1") as program, docker(world, "m1") as waiting, docker(world, "m1") as watcher:
            exits: list[Any] = []

            async def wait_for_exit() -> None:
                exits.append(await waiting.post("/containers/c/wait"))
                ended.set()

            ended = trio.Event()
            nursery.start_soon(wait_for_exit)
            for _ in range(3):
                for client in (program, watcher):
                    assert (await client.refusal("GET", "/swarm"))[0] == 503
                id = await program.post("/swarm/init", {"ListenAddr": "m1:2377"})
                async with docker(world, "m1") as newcomer:
                    for client in (program, watcher, newcomer):
                        assert (await client.get("/info"))["Swarm"]["NodeID"] == id
                        assert [node["ID"] for node in await client.get("/nodes")] == [id]
                assert await fetch_node_id(world) == id
                await program.post("/swarm/leave", force=True)
                assert await fetch_node_id(world) == ""
                assert (await watcher.refusal("POST", "/swarm/leave", force=True))[0] == 503
            assert not exits, "containers have nothing to do with the cluster"
            ports.exited.set()
            await ended.wait()
            assert exits == [{"StatusCode": 0}]

    run_standby_story(story)


def test_pending_init_fails_when_another_client_leaves_the_cluster() -> None:
    """The leave request arrives before the node is ready."""

    async def story(world: World, nursery: trio.Nursery, stop: trio.Event) -> None:
        await _start_standby_daemon(world, "m1", nursery, stop)
        refusals: list[tuple[int, str]] = []

        async def found() -> None:
            refusals.append(await founder.refusal("POST", "/swarm/init", {"ListenAddr": "m1:2377"}))
            answered.set()

        answered = trio.Event()
        async with docker(world, "m1") as founder, docker(world, "m1") as other:
            nursery.start_soon(found)
            while not (await other.ask("GET", "/_ping")).headers["swarm"].startswith("active"):
                await trio.sleep(0.001)
            await other.post("/swarm/leave", force=True)
            with trio.fail_after(60):
                await answered.wait()
        ((status, text),) = refusals
        assert status == 503 and "left" in text

    run_standby_story(story)


def test_swarm_stop_stops_a_standby_daemon() -> None:
    async def story(world: World) -> None:
        stop = trio.Event()
        async with trio.open_nursery() as nursery:
            await _start_standby_daemon(world, "m1", nursery, stop)
            assert "docker swarm init" in (await world.ask("m1", GetNodeStatus(), to="node")).state
            with pytest.raises(SwarmError, match="not part of a cluster"):
                await world.ask("m1", ListServices())
            await world.ask("m1", StopNode(), to="node")
        assert stop.is_set()

    assert not run_world("standby", story).violations
