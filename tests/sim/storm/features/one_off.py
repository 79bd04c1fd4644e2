"""One-off tasks, whose clients finish, vanish or are overruled. `swarm.testing.checks.one_off` checks every start."""

from __future__ import annotations

from collections.abc import Sequence

import trio
from attrs import evolve

from swarm.executors.base import Workload
from swarm.model.one_off import OneOffSpec
from swarm.model.specs import Replicated
from swarm.plan.one_off import ONE_OFF_LEASE_S
from swarm.testing.executor import TaskScript
from swarm.testing.faults import pick_manager
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.one_off import RemoveOneOffTask
from tests.sim.exec_client import get_keyboard
from tests.sim.storm.features.base import Action, Feature

PATIENCE_S = 20.0
"""The longest time for which a client stays connected."""
REMOVAL_S = 2 * ONE_OFF_LEASE_S
"""Seconds after which a healthy cluster must have removed every one-off task whose client is gone."""


class OneOffTasks(Feature):
    name = "one-off"

    def script(self, workload: Workload, script: TaskScript) -> TaskScript:
        if workload.one_off is None:
            return script
        return evolve(script, runs_s=None if self.draw.one_in(3) else self.draw.uniform(0.0, 5.0))

    def actions(self) -> Sequence[Action]:
        return (self.run, self.run, self.run_beside_stopped_service, self.run_and_remove)

    async def run(self) -> None:
        await self._run(self.pick_service().spec.name)

    async def run_beside_stopped_service(self) -> None:
        """Scale an at-most-one service to 0, and scale it up again while a one-off task runs."""
        spec = self.pick_service(lambda spec: spec.at_most_one and isinstance(spec.mode, Replicated)).spec
        await self.story.update(spec.name, lambda current: evolve(current, mode=Replicated(0), autoscale=None))
        await self._run(
            spec.name, lambda: self.story.update(spec.name, lambda current: evolve(current, mode=spec.mode))
        )

    async def run_and_remove(self) -> None:
        service = self.pick_service()

        async def remove() -> None:
            await self.story.ask(RemoveOneOffTask(self.draw.pick(list(self.store.one_off_tasks_of(service.id))).id))

        await self._run(service.spec.name, remove)

    async def _run(self, name: str, meanwhile: Action | None = None) -> None:
        """Run a one-off task, and disconnect after a while. `meanwhile` runs when the first item has arrived."""
        get_keyboard(self.world)
        request = RunExec(name, OneOffSpec(("once",)), self.draw.new())
        with trio.move_on_after(self.draw.uniform(0.0, PATIENCE_S)):
            async with self.world.stream(pick_manager(self.world), request, to="exec") as output:
                async for _ in output:
                    if meanwhile is not None:
                        await meanwhile()
                        meanwhile = None

    async def heal(self) -> None:
        """Check that no one-off task outlives its client for long. All clients have disconnected by now."""
        deadline = trio.current_time() + REMOVAL_S
        while left := [task.id for task in self.store.tasks() if task.one_off is not None and task.is_live]:
            if trio.current_time() > deadline:
                self.world.checkers.fail(f"the one-off tasks {left} have outlived their clients by {REMOVAL_S:g} s")
                return
            await trio.sleep(1)
