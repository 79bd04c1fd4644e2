"""What stories with a plot share: a cluster that has begun, and an operator who insists."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio
from attrs import evolve

from swarm.model.specs import ProcessSpec, Replicated, RestartPolicy, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import UpdateState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService, GetNode, GetService, UpdateNode, UpdateService
from tests.sim.storm.registers import Registers

CLIENTS = 3
OPERATIONS_MIN = 10
"""With fewer a history says nothing."""


def holds(seed: str, story: Callable[[World], Awaitable[None]]) -> None:
    """Nothing is violated while the story is told."""
    outcome = run_world(seed, story)
    assert outcome.violations == []


def holds_for_clients(seed: str, story: Callable[[World], Awaitable[None]]) -> None:
    """It holds, and what clients read and write all the while is linearizable.

    Their writes may wake what would else sleep for good, so that a story of what a cluster does unprompted has none.
    """

    async def story_with_clients(world: World) -> None:
        registers = Registers()
        async with trio.open_nursery() as nursery:
            for number in range(CLIENTS):
                nursery.start_soon(registers.client, world, f"c{number}")
            await story(world)
            nursery.cancel_scope.cancel()
        registers.judge(world)
        assert len(registers.history) > OPERATIONS_MIN

    holds(seed, story_with_clients)


def spec_of(replicas: int, *words: str) -> ServiceSpec:
    """A service `web`; other words make another revision."""
    task = TaskSpec(ProcessSpec(("work", *words)), restart=RestartPolicy(delay_s=0.5))
    return ServiceSpec("web", task, Replicated(replicas), update=UpdateConfig(2, 0.5, monitor_s=1), replace_after_s=5)


def manager_of(world: World) -> str:
    """Any that is up."""
    found = next((node.name for node in world.nodes.values() if node.is_up and node.raft is not None), "")
    if not found:
        raise SwarmError(ErrorCode.UNAVAILABLE, "no manager is up")
    return found


def leader_of(world: World) -> str:
    """Its name."""
    leader = world.leader
    assert leader is not None
    return leader.name


def is_updated(world: World) -> bool:
    """Whether the last update of `web` went through to its end; one that was paused or rolled back has converged too."""
    (service,) = (service for service in world.checkers.store.services() if service.spec.name == "web")
    return service.update_status is not None and service.update_status.state is UpdateState.COMPLETED


async def until_done(world: World, act: Callable[[], Awaitable[object]]) -> None:
    """As an operator does it: again, after reading again, when it was not taken."""
    for _ in range(120):
        try:
            await act()
            return
        except SwarmError:
            await trio.sleep(0.5)
    world.checkers.fail("an operator's change was not taken within a minute")


async def change(world: World, spec: ServiceSpec, *, through: str = "") -> None:
    """Update the service, through any manager that is up or a certain one."""

    async def act() -> None:
        name = through or manager_of(world)
        service = (await world.ask(name, GetService("web"))).service
        if service.spec != spec:
            await world.ask(name, UpdateService(service.id, service.version, spec))

    await until_done(world, act)


async def change_node(world: World, name: str, **fields: object) -> None:
    """Change what operators want of a node."""

    async def act() -> None:
        node = (await world.ask(manager_of(world), GetNode(name))).node
        spec = evolve(node.spec, **fields)
        if node.spec != spec:
            await world.ask(manager_of(world), UpdateNode(node.id, node.version, spec))

    await until_done(world, act)


async def begun(world: World, managers: int, workers: int, replicas: int) -> None:
    """A cluster whose service `web` runs."""
    await world.boot(managers, workers)
    await world.ask("m1", CreateService(spec_of(replicas)))
    await world.converge(60, stays_s=1)
