"""Tests the port that `swarm up --http` opens."""

from __future__ import annotations

import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.actors.context import NodeConfig
from swarm.actors.node.lifecycle import StartCallbacks, run_node
from swarm.actors.node.lifecycle_state import ExitReason
from swarm.actors.node.system_ports import SystemPorts
from swarm.model.states import Role
from swarm.ports.network.net import DialError
from swarm.testing.sim.ports import SimPorts
from swarm.testing.world import World, run_world
from swarm.wire.addresses import parse_web_address
from tests.http.client import Client


class OnePort(SimPorts):
    """A simulated host on which every port except 4280 is in use by another program."""

    @asynccontextmanager
    async def open_http(self, address: str) -> AsyncGenerator[trio.abc.Listener[trio.abc.HalfCloseableStream], None]:
        if not address.endswith(":4280"):
            raise DialError(f"cannot listen at {address}: Address already in use")
        async with self.machine.http.open() as listener:
            yield listener


def test_http_port_is_persisted_across_restarts_unless_it_was_in_use() -> None:
    async def story(world: World) -> None:
        machine = world.add("m1", Role.MANAGER).machine
        config = NodeConfig(Path("/simulated/m1"), listen="m1:4242", hostname="m1")
        got: list[int] = []

        async def ask() -> None:
            async with machine.http.connect() as stream:
                got.append((await Client(stream).ask("GET", "/health")).status)  # this client sends `Host: x`
            async with machine.http.connect() as stream:
                await stream.send_all(b"GET /ready HTTP/1.1\r\nHost: M1:4280\r\nConnection: close\r\n\r\n")
                got.append(int((await stream.receive_some()).split()[1]))
            stop.set()

        async with trio.open_nursery() as nursery:
            callbacks = StartCallbacks(lambda text: None, lambda status, founded: nursery.start_soon(ask))
            for start in (evolve(config, http="127.0.0.1:4280"), config):
                stop = trio.Event()
                assert await run_node(start, OnePort(machine, world.network), callbacks, stop) is ExitReason.STOPPED
            assert got == [421, 200] * 2
            taken = evolve(config, http="127.0.0.1:80")
            with pytest.RaisesGroup(DialError, allow_unwrapped=True, flatten_subgroups=True):
                await run_node(taken, OnePort(machine, world.network), callbacks, trio.Event())
            with pytest.raises(ConnectionRefusedError):
                machine.http.connect()

    assert not run_world("port", story).violations


def test_port_without_host_defaults_to_loopback() -> None:
    assert parse_web_address("4280") == "127.0.0.1:4280"
    assert parse_web_address("0.0.0.0:4280") == "0.0.0.0:4280"
    assert parse_web_address("[::1]:4280") == "[::1]:4280"
    for wrong in ("", "0", "m1:0", "70000", "m1", "::1:80", "٤٢"):
        with pytest.raises(ValueError, match=r"is not an address|has no port"):
            parse_web_address(wrong)


async def test_error_names_port_that_is_in_use() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        with pytest.raises(DialError, match=f"port {taken}: .*in use"):
            async with SystemPorts(env={}).open_http(f"127.0.0.1:{taken}"):
                pass
    async with (
        SystemPorts(env={}).open_http(f"localhost:{taken}") as listener,
        await trio.open_tcp_stream("127.0.0.1", taken),
        await listener.accept(),
    ):
        pass
