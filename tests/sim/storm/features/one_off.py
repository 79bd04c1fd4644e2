"""One-off tasks, whose clients finish, detach, vanish or are overruled. `testing.checks.one_off` checks every start."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import trio
from attrs import evolve

from swarm.executors.base import Workload
from swarm.model.one_off import OneOffSpec
from swarm.model.specs import Replicated
from swarm.plan.one_off import ONE_OFF_LEASE_S
from swarm.runtime.errors import SwarmError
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
        return (self.run, self.run, self.run_detached, self.run_beside_stopped_service, self.run_and_remove)

    async def run(self) -> None:
        await self._run(self.pick_service().spec.name)

    async def run_detached(self) -> None:
        await self._run(self.pick_service().spec.name, is_detached=True)

    async def run_beside_stopped_service(self) -> None:
        """Scale an at-most-one service to 0, and scale it up again while a one-off task runs."""
        spec = self.pick_service(lambda spec: spec.at_most_one and isinstance(spec.mode, Replicated)).spec
        await self.story.update(spec.name, lambda current: evolve(current, mode=Replicated(0), autoscale=None))
        await self._run(
            spec.name,
            lambda: self.story.update(spec.name, lambda current: evolve(current, mode=spec.mode)),
            is_detached=self.draw.one_in(2),
        )

    async def run_and_remove(self) -> None:
        service = self.pick_service()

        async def remove() -> None:
            await self.story.ask(RemoveOneOffTask(self.draw.pick(list(self.store.one_off_tasks_of(service.id))).id))

        await self._run(service.spec.name, remove, is_detached=self.draw.one_in(2))

    async def _run(self, name: str, meanwhile: Action | None = None, *, is_detached: bool = False) -> None:
        """Run a one-off task, and disconnect after a while. `meanwhile` runs when the first item has arrived."""
        get_keyboard(self.world)
        request = RunExec(name, OneOffSpec(("once",), is_detached=is_detached), self.draw.new())
        with trio.move_on_after(self.draw.uniform(0.0, PATIENCE_S)):
            async with self.world.stream(pick_manager(self.world), request, to="exec") as output:
                async for _ in output:
                    if meanwhile is not None:
                        await meanwhile()
                        meanwhile = None

    async def heal(self) -> None:
        """Stop the detached tasks, and check that no other one-off task outlives its client for long."""
        deadline = trio.current_time() + REMOVAL_S
        while left := [task.id for task in self.store.tasks() if task.one_off is not None and task.is_live]:
            if trio.current_time() > deadline:
                self.world.checkers.fail(f"the one-off tasks {left} have outlived their clients by {REMOVAL_S:g} s")
                return
            for task in filter(None, map(self.store.task, left)):
                if task.one_off is not None and task.one_off.is_detached and task.is_up:
                    with suppress(SwarmError):  # the next round tries again
                        await self.story.ask_as_admin(RemoveOneOffTask(task.id))
            await trio.sleep(1)
