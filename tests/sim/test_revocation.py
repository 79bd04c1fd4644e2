"""Access ends after a restore, a new root and the removal of a node, and local images stay within their stack."""

from __future__ import annotations

import pytest
import trio

from swarm.ca.certificates import make_request
from swarm.executors.base import ExecutorError, Workload
from swarm.executors.confined import ConfinedWorkload
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.model.users import Access
from swarm.ports.network.net import DialError
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.images import EngineHooks, SharingExecutor, SimMover, sharing_images
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveNode
from swarm.wire.messages.roots import RotateRoot
from swarm.wire.messages.users import LogIn, RenewLogin, WhoAmI, WritePerson
from tests.actors.engine_api.users.laptops import Laptop, log_in
from tests.sim.scenario_helpers import holds

ASK_S = 10.0


async def ask_name(laptop: Laptop) -> str:
    """Return the name that the cluster knows the laptop by, or the text of its refusal."""
    try:
        async with laptop.link() as link:
            return (await link.ask(WhoAmI(), timeout_s=ASK_S)).name
    except* (SwarmError, DialError) as group:
        text = repr(group)
    return text


async def restore_backup(world: World) -> None:
    await world.boot(managers=1, workers=0)
    laptop = await log_in(world, "anna", Access.DEPLOYER, "shop")
    pending = await world.ask("m1", WritePerson("bob", Access.ADMIN), to="people")
    backup = await world.backup("m1")
    await trio.sleep(5)
    await world.crash("m1")
    world.replace("m1")
    await world.restore("m1", backup)
    world.start("m1")
    await world.converge(within_s=30, stays_s=1)
    assert "no longer counts" in await ask_name(laptop)
    request = make_request(laptop.credentials.key_pem)
    with pytest.raises(SwarmError, match="not valid"):
        await world.ask("m1", LogIn(pending.token, request), to="people")
    invited = await world.ask("m1", WritePerson("anna", is_new=False), to="people")
    assert (await world.ask("m1", LogIn(invited.token, request), to="people")).name == "anna"
    assert "no longer counts" in await ask_name(laptop), "a new login does not revive the old one"


def test_restore_ends_logins_and_invitations() -> None:
    holds("1", restore_backup)


async def rotate_root(world: World) -> None:
    await world.boot(managers=3, workers=1)
    laptop = await log_in(world, "anna", Access.ADMIN)
    await world.converge(within_s=30, stays_s=1)
    async with laptop.link("m2") as link:
        await link.ask(WhoAmI(), timeout_s=ASK_S)
        await world.ask("m1", RotateRoot(), to="roots")
        while (cluster := world.checkers.store.cluster) is not None and cluster.rotation is not None:
            await trio.sleep(1)
        await world.converge(within_s=30, stays_s=2)
        with pytest.raises(SwarmError, match="root certificate was replaced"):
            await link.ask(RenewLogin(make_request(laptop.credentials.key_pem)), timeout_s=ASK_S)
    assert "DialError" in await ask_name(laptop)


def test_old_root_cannot_renew_on_an_open_connection() -> None:
    holds("1", rotate_root)


async def remove_node(world: World) -> None:
    movers: dict[str, SimMover] = {}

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
    holds("1", remove_node)


async def authorize_images(world: World) -> None:
    results: dict[str, str] = {}

    async def check(machine: SimMachine, workload: Workload) -> None:
        assert isinstance(workload, ConfinedWorkload)
        for name in ("shop-app:latest", "my-app:latest", "blog-app:latest"):
            try:
                await workload.authorize_image(workload.task_id, (name,))
            except ExecutorError as error:
                results[name] = str(error)

    world.executors = sharing_images(world, EngineHooks(before_prepare=[check]))
    await world.boot(managers=1, workers=1)
    await world.ask("m1", WritePerson("bob", Access.DEPLOYER, ("blog",)), to="people")
    laptop = await log_in(world, "anna", Access.DEPLOYER, "shop")
    async with laptop.link() as link:
        await link.ask(CreateService(ServiceSpec("shop_x", TaskSpec(ContainerSpec("app")))), timeout_s=30)
    await world.converge(within_s=30, stays_s=1)
    assert [*results] == ["blog-app:latest"] and "belongs to the stack blog" in results["blog-app:latest"]


def test_agent_asks_the_leader_about_a_local_image() -> None:
    holds("1", authorize_images)
