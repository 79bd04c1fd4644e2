"""Tests that a restore, a root rotation and a node removal revoke access, and that local images stay within their stack."""

from __future__ import annotations

import pytest
import trio

from swarm.ca.certificates import create_csr
from swarm.executors.base import ExecutorError, Workload
from swarm.executors.confined import ConfinedWorkload
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.model.users import UserRole
from swarm.ports.network.net import DialError
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.images import EngineHooks, SharingExecutor, SimImageMover, make_sharing_executors
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveNode
from swarm.wire.messages.roots import RotateRoot
from swarm.wire.messages.users import LogIn, RenewLogin, WhoAmI, WriteUser
from tests.actors.engine_api.users.laptops import Laptop, log_in
from tests.sim.scenario_helpers import assert_no_violations

ASK_S = 10.0


async def ask_name(laptop: Laptop) -> str:
    """Return the user name under which the cluster knows the laptop, or the error text if it is rejected."""
    try:
        async with laptop.link() as link:
            return (await link.ask(WhoAmI(), timeout_s=ASK_S)).name
    except* (SwarmError, DialError) as group:
        text = repr(group)
    return text


async def restore_backup(world: World) -> None:
    await world.boot(managers=1, workers=0)
    laptop = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
    pending = await world.ask("m1", WriteUser("bob", UserRole.ADMIN), to="people")
    backup = await world.backup("m1")
    await trio.sleep(5)
    await world.crash("m1")
    world.replace("m1")
    await world.restore("m1", backup)
    world.start("m1")
    await world.converge(within_s=30, stays_s=1)
    assert "no longer valid" in await ask_name(laptop)
    request = create_csr(laptop.credentials.key_pem)
    with pytest.raises(SwarmError, match="not valid"):
        await world.ask("m1", LogIn(pending.token, request), to="people")
    invited = await world.ask("m1", WriteUser("anna", is_new=False), to="people")
    assert (await world.ask("m1", LogIn(invited.token, request), to="people")).name == "anna"
    assert "no longer valid" in await ask_name(laptop), "a new login does not revive the old one"


def test_restore_revokes_logins_and_invitations() -> None:
    assert_no_violations("1", restore_backup)


async def rotate_root(world: World) -> None:
    await world.boot(managers=3, workers=1)
    laptop = await log_in(world, "anna", UserRole.ADMIN)
    await world.converge(within_s=30, stays_s=1)
    async with laptop.link("m2") as link:
        await link.ask(WhoAmI(), timeout_s=ASK_S)
        await world.ask("m1", RotateRoot(), to="roots")
        while (cluster := world.checkers.store.cluster) is not None and cluster.rotation is not None:
            await trio.sleep(1)
        await world.converge(within_s=30, stays_s=2)
        with pytest.raises(SwarmError, match="root certificate was replaced"):
            await link.ask(RenewLogin(create_csr(laptop.credentials.key_pem)), timeout_s=ASK_S)
    assert "DialError" in await ask_name(laptop)


def test_login_from_old_root_cannot_be_renewed_on_an_open_connection() -> None:
    assert_no_violations("1", rotate_root)


async def remove_node(world: World) -> None:
    movers: dict[str, SimImageMover] = {}

    def make_executors(machine: SimMachine) -> tuple[SharingExecutor, ...]:
        executor = SharingExecutor(machine, world)
        movers[machine.name] = executor.mover
        return (*simulated_executors(machine), executor)  # type: ignore[arg-type]  # the first ones run processes

    world.executors = make_executors
    await world.boot(managers=1, workers=3)
    await world.converge(within_s=30, stays_s=1)
    (removed,) = [node.id for node in world.checkers.store.nodes() if node.description.hostname == "w1"]
    await world.crash("w3")
    await world.ask("m1", RemoveNode(removed, force=True))
    await trio.sleep(1)
    assert movers["m1"].removed_nodes == movers["w2"].removed_nodes == (removed,)
    world.start("w3")
    await trio.sleep(10)
    assert movers["w3"].removed_nodes == (removed,), "a node that was down gets the list when it returns"


def test_every_node_learns_of_a_removed_node() -> None:
    assert_no_violations("1", remove_node)


async def authorize_images(world: World) -> None:
    results: dict[str, str] = {}

    async def check(machine: SimMachine, workload: Workload) -> None:
        assert isinstance(workload, ConfinedWorkload)
        for name in ("shop-app:latest", "my-app:latest", "blog-app:latest"):
            try:
                await workload.authorize_image(workload.task_id, (name,))
            except ExecutorError as error:
                results[name] = str(error)

    world.executors = make_sharing_executors(world, EngineHooks(before_prepare=[check]))
    await world.boot(managers=1, workers=1)
    await world.ask("m1", WriteUser("bob", UserRole.DEPLOYER, ("blog",)), to="people")
    laptop = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
    async with laptop.link() as link:
        await link.ask(CreateService(ServiceSpec("shop_x", TaskSpec(ContainerSpec("app")))), timeout_s=30)
    await world.converge(within_s=30, stays_s=1)
    assert [*results] == ["blog-app:latest"] and "belongs to the stack blog" in results["blog-app:latest"]


def test_agent_asks_the_leader_about_a_local_image() -> None:
    assert_no_violations("1", authorize_images)
