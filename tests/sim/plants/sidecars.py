"""Containers behind a VPN's, under all faults, and planted bugs in where they run. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio

import swarm.plan.scheduler.by_volume as placing
from swarm.executors.base import Exit, Running, TaskExited, TemporaryError
from swarm.executors.race import first_of
from swarm.model.specs import ContainerSpec, Isolation, Replicated, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import Availability, TaskState
from swarm.plan.scheduler import sidecars
from swarm.testing.executor import SimulatedTask
from swarm.testing.faults import FAULTS, draw_faults, heal
from swarm.testing.sim.containers import ContainerController, SimulatedContainers
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import change, change_node

Patch = tuple[Any, Any, Any]
DATA_SURVIVE = {name: act for name, act in FAULTS.items() if name not in ("leave", "replaced")}
"""The faults after which every machine is still the same node."""


def network_is_anywhere() -> list[Patch]:
    """The scheduler does not ask where the other task is."""
    return [(placing, "stay_with_companion", lambda *_: None)]


def any_slot_will_do() -> list[Patch]:
    """Every task goes to the first one's companion."""
    original = sidecars.stay_with_companion
    return [(placing, "stay_with_companion", lambda view, spec, slot: original(view, spec, min(slot, 1)))]


def does_not_wait() -> list[Patch]:
    """A task goes anywhere while its companion has no node."""
    original = sidecars.stay_with_companion

    def stay(view: Any, spec: Any, slot: Any) -> Any:
        found = original(view, spec, slot)
        return found if found is not None and found.nodes else None

    return [(placing, "stay_with_companion", stay)]


PLANTS = (network_is_anywhere, any_slot_will_do, does_not_wait)


class Engine(SimulatedContainers):
    """Its containers have networks of others, as real ones do."""

    class Controller(ContainerController):
        """A container that may be behind another one."""

        def _companion(self) -> SimulatedTask | None:
            """The task whose network this one has, while it runs here."""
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
            first = await first_of(super().wait, other.end)
            if first is None:
                raise TaskExited("its network has gone", await self.shutdown())
            return first

    controllers = Controller

    def __init__(self, machine: SimMachine) -> None:
        super().__init__(machine.tasks)


def vpn(image: str) -> ServiceSpec:
    return ServiceSpec(
        "web", TaskSpec(ContainerSpec(image), restart=RestartPolicy(delay_s=0.5)), Replicated(3), replace_after_s=5
    )


def behind() -> ServiceSpec:
    container = ContainerSpec("app", isolation=Isolation(network_of="service:web"))
    return ServiceSpec("app", TaskSpec(container, restart=RestartPolicy(delay_s=0.5)), Replicated(3), replace_after_s=5)


async def behind_a_vpn(world: World) -> None:
    """The VPN is updated and its nodes are drained, while nodes fail and return and leaders change."""
    world.executors = lambda machine: (*simulated_executors(machine), Engine(machine))
    await world.boot(3, 3)
    await world.ask("m1", CreateService(behind()))
    await trio.sleep(2)
    await world.ask("m1", CreateService(vpn("1")))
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
                await change(world, vpn(str(number)))
                name = world.entropy.integer(1, 3)
                await change_node(world, f"w{name}", availability=Availability.DRAIN)
                await trio.sleep(world.entropy.uniform(0, 5))
                await change_node(world, f"w{name}", availability=Availability.ACTIVE)
    await heal(world)
    for node in list(world.nodes):
        await change_node(world, node, availability=Availability.ACTIVE)
    await world.converge(240)
