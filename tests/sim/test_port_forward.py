"""Tests port forwarding in a whole cluster. A simulated task echoes on every port."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import NetworkMode
from swarm.model.users import UserRole
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.world import World, run_world
from swarm.wire.local_link import DaemonLink
from swarm.wire.messages.control import CreateService
from swarm.wire.port_forward_client import PortForwardClient
from tests.actors.engine_api.users.laptops import log_in
from tests.sim.scenario_helpers import boot_with_web_service
from tests.sim.test_audit import read_log


async def assert_echo(client: PortForwardClient, link: DaemonLink, data: bytes) -> None:
    """Send the data, close that direction, and only then read the reply."""
    ours, theirs = trio.testing.memory_stream_pair()
    await ours.send_all(data)
    await ours.send_eof()
    assert await client.forward(link, 80, theirs)
    assert b"".join([chunk async for chunk in ours]) == data


def test_stalled_connection_blocks_only_its_sender_and_one_record_covers_all_connections() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 2, 2, 4)
        anna = await log_in(world, "anna", UserRole.ADMIN)
        await trio.sleep(1)
        for slot in range(1, 5):
            client = PortForwardClient(f"web.{slot}", SeededEntropy(slot))
            async with anna.link("m2", client) as link:
                await client.check(link, 80)
                async with trio.open_nursery() as nursery:
                    for number in range(3):
                        nursery.start_soon(assert_echo, client, link, bytes([number]) * 100_000)
        assert [record.count for record in await read_log(world, action="task.port-forward")] == [1] * 4
        async with anna.link("m2", client) as link, trio.open_nursery() as nursery:
            ours, theirs = trio.testing.lockstep_stream_pair()
            nursery.start_soon(client.forward, link, 80, theirs)
            with trio.move_on_after(3) as stalled:
                await ours.send_all(bytes(8 * 2**20))
            assert stalled.cancelled_caught
            await assert_echo(client, link, b"hello")
            nursery.cancel_scope.cancel()

    assert run_world("1", story).violations == []


def test_deployer_reaches_neither_other_stacks_nor_the_host() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(managers=1, workers=0)
        runtimes = {
            "shop_web": ContainerSpec("nginx"),
            "bank": ContainerSpec("nginx"),
            "shop_host": ContainerSpec("nginx", network=NetworkMode.HOST),
            "shop_process": ProcessSpec(("sleep", "9")),
        }
        for name, runtime in runtimes.items():
            await world.ask("m1", CreateService(ServiceSpec(name, TaskSpec(runtime))))
        anna, vic = await log_in(world, "anna", UserRole.DEPLOYER, "shop"), await log_in(world, "vic", UserRole.VIEWER)
        await trio.sleep(5)
        client = PortForwardClient("shop_web", SeededEntropy(1))
        async with vic.link("m1", client) as link:
            with pytest.raises(SwarmError, match="requires a deployer"):
                await client.check(link, 80)
        async with anna.link("m1", client) as link:
            await assert_echo(client, link, b"hello")
            with pytest.raises(SwarmError, match="between 1 and 65535"):
                await client.check(link, 65536)
            for client.target in ("bank", "shop_host", "shop_process"):
                with pytest.raises(SwarmError, match="anna may not forward ports of"):
                    await client.check(link, 80)

    assert run_world("1", story).violations == []
