"""A quota holds against concurrent requests, on any manager and after a leader change."""

from __future__ import annotations

import trio

from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.model.users import Access, Quota
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.users import WritePerson
from tests.actors.engine_api.users.laptops import log_in
from tests.sim.scenario_helpers import holds, leader_of


async def race_for_the_quota(world):
    await world.boot(managers=3, workers=0)
    laptop = await log_in(world, "anna", Access.DEPLOYER, "shop")
    await world.ask("m1", WritePerson("anna", is_new=False, invites=False, quota=Quota(tasks=2)), to="people")
    former = leader_of(world)
    await world.stop(former)
    await trio.sleep(15)
    world.start(former)
    await trio.sleep(15)
    results = []

    async def create(link, name):
        try:
            await link.ask(CreateService(ServiceSpec(name, TaskSpec(ContainerSpec("app")))), timeout_s=30)
            results.append("created")
        except SwarmError as error:
            results.append(error.code)

    async with laptop.link("m2") as link, trio.open_nursery() as nursery:
        for number in range(6):
            nursery.start_soon(create, link, f"shop_{number}")
    assert sorted(results) == ["created"] * 2 + [ErrorCode.DENIED] * 4


def test_concurrent_requests_cannot_exceed_the_quota_after_a_leader_change():
    holds("1", race_for_the_quota)
