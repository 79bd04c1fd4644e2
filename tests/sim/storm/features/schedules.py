"""Jobs that run every minute, with each overlap policy, runs that an operator starts, and time limits.

No due time starts two runs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import cycle

from attrs import evolve

from swarm.model.events import Event
from swarm.model.objects import Service
from swarm.model.specs import CronSchedule, OverlapPolicy, ServiceSpec
from swarm.model.specs.services import is_job
from swarm.testing.sim.machine import SimMachine
from swarm.wire.messages.cron_runs import StartJobRun
from tests.sim.storm.features.base import Action, Feature

EVERY_MINUTE = ("* * * * *", "@every 1m", "0 * * * * *")
"""Three spellings of one schedule."""


class Schedules(Feature):
    name = "schedules"

    def before_boot(self) -> None:
        self._started: set[tuple[str, float]] = set()
        """The job and due time of each run that a schedule has started."""
        # The simulation starts on a full minute, so in a short scenario no run would become due during the faults.
        self._clock_offset_s = self.draw.uniform(35.0, 55.0)
        self.world.checkers.on_event.append(self._check_runs)

    def equip(self, machine: SimMachine) -> None:
        if not machine.runs:  # a replacement inherits the clock
            machine.clock.skew_s = self._clock_offset_s

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        if not is_job(spec) or self.draw.one_in(4):
            return evolve(spec, schedule=None)
        overlap, times = self.draw.pick(list(zip(OverlapPolicy, cycle(EVERY_MINUTE))))
        return evolve(spec, schedule=CronSchedule(times, overlap=overlap, is_paused=self.draw.one_in(6)))

    def actions(self) -> Sequence[Action]:
        return (self.start_run, self.change_without_run)

    async def change_without_run(self) -> None:
        """Make a change to a job that must not start a run. `JobRules` reports it if one starts."""
        changes: list[Callable[[ServiceSpec], ServiceSpec]] = [
            lambda spec: evolve(spec, schedule=None),
            lambda spec: evolve(spec, labels={**spec.labels, "owner": self.draw.pick(["ops", "billing"])}),
            lambda spec: evolve(spec, time_limit_s=self.draw.pick([None, 2.0, 20.0])),
        ]
        await self.story.update(self.pick_service(is_job).spec.name, self.draw.pick(changes))

    async def start_run(self) -> None:
        await self.story.ask(StartJobRun(self.pick_service(is_job).id))

    def restored(self) -> None:
        self._started.clear()  # the backup does not know the later runs

    async def heal(self) -> None:
        """Pause all schedules, since a cluster that starts a run every minute never converges."""
        for service in list(self.store.services()):
            if service.spec.schedule is not None:
                await self.story.retry(partial(self.story.update, service.spec.name, _pause))

    def _check_runs(self, event: Event) -> None:
        if not isinstance(event.after, Service):
            return
        known = {run.number for run in event.before.runs} if isinstance(event.before, Service) else set()
        for run in event.after.runs:
            if run.started_at and run.due_at and run.number not in known:
                if (event.after.id, run.due_at) in self._started:
                    self.world.checkers.fail(f"{event.after.spec.name} started a second run for {run.due_at:.0f}")
                self._started.add((event.after.id, run.due_at))
                self.world.checkers.probe("scheduled run started")


def _pause(spec: ServiceSpec) -> ServiceSpec:
    return evolve(spec, schedule=spec.schedule and evolve(spec.schedule, is_paused=True))
