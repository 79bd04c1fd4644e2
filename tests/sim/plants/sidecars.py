"""Defines planted bugs in sidecar placement, and a scenario in which containers share a VPN container's network under
faults. See `plants.py`.
"""

from __future__ import annotations

from typing import Any

import trio

import swarm.plan.scheduler.by_volume as placing
from swarm.executors.base import Exit, Running, TaskExited, TemporaryError
from swarm.executors.race import race
from swarm.model.specs import ContainerSpec, Isolation, Replicated, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import Availability, TaskState
from swarm.plan.scheduler import sidecars
from swarm.testing.executor import SimulatedTask
from swarm.testing.faults import FAULTS, draw_faults, heal
from swarm.testing.sim.containers import SimulatedContainerController, SimulatedContainers
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import change_node, update_web_service

Patch = tuple[Any, Any, Any]
DATA_SURVIVE = {name: act for name, act in FAULTS.items() if name not in ("leave", "replaced")}
"""The faults after which every machine keeps its node identity."""


def network_is_anywhere() -> list[Patch]:
    """The scheduler ignores where the task that provides the network is running."""
    return [(placing, "compute_sidecar_affinity", lambda *_: None)]


def any_slot_will_do() -> list[Patch]:
    """Every task is placed with the sidecar of slot 1 instead of the sidecar of its own slot."""
    original = sidecars.compute_sidecar_affinity
    return [(placing, "compute_sidecar_affinity", lambda view, spec, slot: original(view, spec, min(slot, 1)))]


def does_not_wait() -> list[Patch]:
    """A task is placed on any node while its sidecar is still unassigned."""
    original = sidecars.compute_sidecar_affinity

    def stay(view: Any, spec: Any, slot: Any) -> Any:
        found = original(view, spec, slot)
        return found if found is not None and found.nodes else None

    return [(placing, "compute_sidecar_affinity", stay)]


PLANTS = (network_is_anywhere, any_slot_will_do, does_not_wait)


class SharedNetworkEngine(SimulatedContainers):
    """A simulated engine whose containers can join another container's network, as real containers can."""

    class Controller(SimulatedContainerController):
        """The controller of a container that may share another container's network."""

        def _companion(self) -> SimulatedTask | None:
            """Return the task whose network this container shares, or None if that task is not running on this node."""
            return next(
                (
                    task
                    for task in self._machine.tasks.values()
                    if task.is_running and (task.workload.spec.name, task.workload.slot) == ("web", self._workload.slot)
                ),
                None,
            )

        @property
        def _is_behind(self) -> bool:
            return self._workload.spec.name == "app"

        async def prepare(self) -> None:
            if self._is_behind and self._companion() is None:
                raise TemporaryError("waiting for vpn")
            await super().prepare()

        async def start(self) -> Running:
            if self._is_behind and self._companion() is None:
                raise TemporaryError("vpn has gone")
            return await super().start()

        async def wait(self) -> Exit:
            other = self._companion() if self._is_behind else None
            if other is None:
                return await super().wait()
            first = await race(super().wait, other.wait_for_exit)
            if first is None:
                raise TaskExited("its network has gone", await self.shutdown())
            return first

    controllers = Controller

    def __init__(self, machine: SimMachine) -> None:
        super().__init__(machine.tasks)


def make_vpn_spec(image: str) -> ServiceSpec:
    return ServiceSpec(
        "web", TaskSpec(ContainerSpec(image), restart=RestartPolicy(delay_s=0.5)), Replicated(3), replace_after_s=5
    )


def make_app_spec() -> ServiceSpec:
    container = ContainerSpec("app", isolation=Isolation(network_of="service:web"))
    return ServiceSpec("app", TaskSpec(container, restart=RestartPolicy(delay_s=0.5)), Replicated(3), replace_after_s=5)


async def behind_a_vpn(world: World) -> None:
    """Update the VPN service and drain its nodes, while nodes fail and recover and the leader changes."""
    world.executors = lambda machine: (*simulated_executors(machine), SharedNetworkEngine(machine))
    await world.boot(3, 3)
    await world.ask("m1", CreateService(make_app_spec()))
    await trio.sleep(2)
    await world.ask("m1", CreateService(make_vpn_spec("1")))
    await world.converge(60, stays_s=1)
    for name in list(world.nodes):
        await change_node(world, name, availability=Availability.DRAIN)
        await world.converge(60, stays_s=1)
        await change_node(world, name, availability=Availability.ACTIVE)
    if any(task.status.state is TaskState.REJECTED for task in world.checkers.store.tasks()):
        world.checkers.fail("a task was placed where it cannot have its network")
    with trio.move_on_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(draw_faults, world, DATA_SURVIVE)
            for number in range(2, 100):
                await trio.sleep(world.entropy.uniform(2, 15))
                await update_web_service(world, make_vpn_spec(str(number)))
                name = world.entropy.integer(1, 3)
                await change_node(world, f"w{name}", availability=Availability.DRAIN)
                await trio.sleep(world.entropy.uniform(0, 5))
                await change_node(world, f"w{name}", availability=Availability.ACTIVE)
    await heal(world)
    for node in list(world.nodes):
        await change_node(world, node, availability=Availability.ACTIVE)
    await world.converge(240)
