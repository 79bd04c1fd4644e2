"""Tests that a quota is enforced against concurrent requests, on any manager and after a leader change."""

from __future__ import annotations

from contextlib import suppress

import trio

from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.users import Quota, UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.secrets import CreateFile
from swarm.wire.messages.stacks import DeployStack
from swarm.wire.messages.users import WriteUser
from tests.actors.engine_api.users.laptops import log_in
from tests.plan.stacks.world import declare, service
from tests.sim.scenario_helpers import assert_no_violations, get_leader_name


async def race_for_the_quota(world):
    await world.boot(managers=3, workers=0)
    laptop = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
    await world.ask("m1", WriteUser("anna", is_new=False, invites=False, quota=Quota(tasks=2)), to="people")
    former = get_leader_name(world)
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
    assert_no_violations("1", race_for_the_quota)


async def race_with_a_release(world):
    await world.boot(managers=3, workers=0)
    laptop = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
    await world.ask("m1", WriteUser("anna", is_new=False, invites=False, quota=Quota(tasks=6)), to="people")
    await trio.sleep(2)  # m2 closes her links when it learns of the quota
    declaration = declare(*(service(f"declared{number}", "app") for number in range(6)))
    async with laptop.link("m2") as link:
        assert (await link.ask(DeployStack(declaration), timeout_s=30)).problems == ()

        async def create(name):
            with suppress(SwarmError):
                await link.ask(CreateService(ServiceSpec(name, TaskSpec(ContainerSpec("app")))), timeout_s=30)

        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(create, f"shop_{number}")
    await trio.sleep(5)
    assert len(list(world.checkers.store.services())) == 6


def test_requests_and_a_release_cannot_exceed_the_quota_together():
    assert_no_violations("1", race_with_a_release)


async def race_with_configs(world):
    await world.boot(managers=3, workers=0)
    laptop = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
    quota = Quota(memory_bytes=250_000)
    await world.ask("m1", WriteUser("anna", is_new=False, invites=False, quota=quota), to="people")
    await trio.sleep(2)  # m2 closes her links when it learns of the quota

    async def create(link, name):
        with suppress(SwarmError):
            await link.ask(CreateFile(FileKind.CONFIG, name, bytes(100_000)), timeout_s=30)

    async with laptop.link("m2") as link, trio.open_nursery() as nursery:
        for number in range(6):
            nursery.start_soon(create, link, f"shop_{number}")
    assert len(list(world.checkers.store.files.all())) == 2


def test_concurrent_configs_cannot_exceed_the_quota():
    assert_no_violations("1", race_with_configs)
