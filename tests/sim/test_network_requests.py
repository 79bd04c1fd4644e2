"""Tests concurrent network requests from operators, sent through any manager."""

from __future__ import annotations

from collections.abc import Awaitable

import trio

from swarm.model.specs import ContainerSpec, NetworkAttachment, Replicated, ServiceSpec, TaskSpec
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, GetService, ListRevisions, RemoveService, UpdateService
from swarm.wire.messages.networks import CreateNetwork, InspectNetwork, ListNetworks, RemoveNetworks
from tests.sim.scenario_helpers import assert_no_violations


def make_spec_with_networks(*networks: str) -> ServiceSpec:
    """Return the spec of a service without tasks. Other scenarios cover tasks that run on networks."""
    return ServiceSpec(
        "db", TaskSpec(ContainerSpec("db:1"), networks=tuple(map(NetworkAttachment, networks))), Replicated(0)
    )


async def expect_error(asked: Awaitable[object]) -> SwarmError:
    try:
        await asked
    except SwarmError as error:
        return error
    raise AssertionError("it was taken")


def test_concurrent_networks_get_distinct_subnets_and_used_ones_are_kept() -> None:
    async def story(world: World) -> None:
        await world.boot(3, 0)
        refused: list[SwarmError] = []

        async def make(node: str, name: str) -> None:
            try:
                await world.ask(node, CreateNetwork(name, has_ipv6=True))
            except SwarmError as error:
                refused.append(error)

        async with trio.open_nursery() as nursery:
            for number, name in enumerate(("a", "b", "c", "d", "A")):
                nursery.start_soon(make, f"m{number % 3 + 1}", name)
        assert [error.code for error in refused] == [ErrorCode.EXISTS]
        made = [view.network for view in await world.ask("m2", ListNetworks())]
        assert sorted(network.number for network in made) == [1, 2, 3, 4]
        assert len({network.subnet for network in made}) == len({network.subnet_ipv6 for network in made}) == 4

        for plan_only in (True, False):
            error = await expect_error(
                world.ask("m1", CreateService(make_spec_with_networks("b", "no"), plan_only=plan_only))
            )
            assert error.code is ErrorCode.NOT_FOUND and error.details["hint"] == "swarm network create no"
        await world.ask("m1", CreateService(make_spec_with_networks("b")))
        error = await expect_error(world.ask("m3", RemoveNetworks(("c", "b"))))
        assert error.code is ErrorCode.PRECONDITION and "service db" in error.text
        assert [it.name for it in (await world.ask("m1", InspectNetwork("b"))).services] == ["db"]

        service = (await world.ask("m1", GetService("db"))).service
        await world.ask("m1", UpdateService(service.id, service.version, make_spec_with_networks("c")))
        (newest, _) = await world.ask("m1", ListRevisions("db"))
        assert newest.note == "network b removed, network c added"
        await world.ask("m1", RemoveService("db"))
        await world.ask("m3", RemoveNetworks(("b", "c")))
        assert len(await world.ask("m1", ListNetworks())) == 2

    assert_no_violations("networks", story)
