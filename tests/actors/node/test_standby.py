"""Machines that wait for Docker's client to found or join a cluster, in simulated daemons."""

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
from swarm.http.server import Server
from swarm.http.values import Answer, HttpRequest, json_response
from swarm.model.states import Role
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.ports import SimPorts
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import ListServices
from swarm.wire.messages.node import GetNodeStatus, StopNode
from tests.actors.engine_api.clients import docker
from tests.actors.engine_api.engines import FakeEngine


class WithEngine(SimPorts):
    """A machine whose engine answers `docker ps`, and `docker wait` when `exited` is set."""

    def __init__(self, machine: SimMachine, world: World, nursery: trio.Nursery) -> None:
        super().__init__(machine, world.network)
        self.exited = trio.Event()
        self._nursery = nursery
        self._server = Server(FakeEngine({"/containers/json": [], "/containers/c/wait": self._wait}).answer)

    async def _wait(self, request: HttpRequest) -> Answer:
        await self.exited.wait()
        return json_response({"StatusCode": 0})

    async def dial_engine(self) -> trio.abc.HalfCloseableStream:
        ours, theirs = trio.testing.memory_stream_pair()
        self._nursery.start_soon(self._server.take, theirs)
        return ours


async def _machine(world: World, name: str, nursery: trio.Nursery, stop: trio.Event, **options: Any) -> WithEngine:
    """Start a daemon that waits, and return when it does."""
    waits = trio.Event()
    callbacks = StartCallbacks(
        waiting=lambda text: None, ready=lambda status, founded: None, standby=lambda socket: waits.set()
    )
    ports = WithEngine(world.add(name, Role.WORKER).machine, world, nursery)
    config = NodeConfig(Path(f"/simulated/{name}"), hostname=name, standby=True, **options)
    nursery.start_soon(run_standby, config, ports, callbacks, stop)
    await waits.wait()
    return ports


async def node_id(world: World) -> str:
    """What `swarm status` finds, which opens a connection for each question."""
    world.nodes["m1"].link = None
    return (await world.ask("m1", GetNodeStatus(), to="node")).node_id


def on_standby(story: Callable[[World, trio.Nursery, trio.Event], Awaitable[None]]) -> None:
    """Run a story about such daemons, which end with it."""

    async def run(world: World) -> None:
        stop = trio.Event()
        async with trio.open_nursery() as nursery:
            await story(world, nursery, stop)
            stop.set()
            await trio.sleep(5)  # in virtual time: the daemons end
            nursery.cancel_scope.cancel()

    assert not run_world("standby", run).violations


def test_dockers_client_founds_joins_and_leaves() -> None:
    async def story(world: World, nursery: trio.Nursery, stop: trio.Event) -> None:
        for name in ("m1", "m2"):
            await _machine(world, name, nursery, stop)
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

    on_standby(story)


def test_connections_outlive_what_stands_behind_them() -> None:
    """A program keeps its connection from before the cluster, or opens one right after an answer."""

    async def story(world: World, nursery: trio.Nursery, stop: trio.Event) -> None:
        ports = await _machine(world, "m1", nursery, stop)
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
                assert await node_id(world) == id
                await program.post("/swarm/leave", force=True)
                assert await node_id(world) == ""
                assert (await watcher.refusal("POST", "/swarm/leave", force=True))[0] == 503
            assert not exits, "containers have nothing to do with the cluster"
            ports.exited.set()
            await ended.wait()
            assert exits == [{"StatusCode": 0}]

    on_standby(story)


def test_who_founds_a_cluster_hears_that_another_client_has_left_it() -> None:
    """The node was not ready yet."""

    async def story(world: World, nursery: trio.Nursery, stop: trio.Event) -> None:
        await _machine(world, "m1", nursery, stop)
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

    on_standby(story)


def test_swarm_stop_ends_a_machine_without_a_cluster() -> None:
    async def story(world: World) -> None:
        stop = trio.Event()
        async with trio.open_nursery() as nursery:
            await _machine(world, "m1", nursery, stop)
            assert "docker swarm init" in (await world.ask("m1", GetNodeStatus(), to="node")).state
            with pytest.raises(SwarmError, match="in no cluster"):
                await world.ask("m1", ListServices())
            await world.ask("m1", StopNode(), to="node")
        assert stop.is_set()

    assert not run_world("standby", story).violations
