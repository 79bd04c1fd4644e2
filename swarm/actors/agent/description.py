"""Describes this machine as its executors see it, and asks them again regularly, since runtimes come and go.

When a runtime does not answer, its kind is taken out of the description, so that no new tasks of that kind are placed
here. It is also listed as silent, and the managers replace its tasks if that lasts. The rest of the description stays:
a machine has not lost its memory because an engine restarts.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping

import trio
from attrs import evolve

from swarm.executors.base import Executor, ExecutorError
from swarm.model.codec.plain import dumps
from swarm.model.specs import DriverDescription, NodeDescription, Platform
from swarm.plan.nodes import offers
from swarm.plan.nodes.runtimes import silence_note

log = logging.getLogger("swarm.agent")

TIMEOUT_S = 5.0
"""An executor that does not describe itself within this time counts as silent."""
PAUSE_S = 20.0
"""Seconds between two descriptions of the machine."""
SILENT_PAUSE_S = 1.0
"""The same while an executor is silent that has answered before: tasks may be waiting for it. One that never has is asked
at growing intervals, since after a boot an engine often starts later than the node."""
DRIVERS_BYTES_MAX = 32 * 1024
"""The size limit for the reports of all CSI plugins: half of the leader's limit for a node's description."""


class Describer:
    """Describes the machine; `newest` is the latest description."""

    def __init__(self, base: Callable[[], NodeDescription], executors: Mapping[str, Executor]) -> None:
        self._base = base
        self._executors = executors
        self._silent: dict[str, str] = {}
        """Why executors did not answer the last time, by kind."""
        self._answered: set[str] = set()
        """Kinds that have answered before, whether or not they are silent now."""
        self.newest = NodeDescription()
        self._said = self.newest
        self._described_at = -math.inf
        self._first_described_at = math.inf
        self._takes_tasks = True
        self._news = trio.Event()
        """Set when the next description should not wait."""

    def take_tasks(self, takes: bool) -> None:
        """Set whether new tasks may be placed here. While they may not, the managers are shown a machine without
        executors."""
        if takes is not self._takes_tasks:
            self._takes_tasks = takes
            self._news.set()

    def hurry(self) -> None:
        """Describe it again soon, because a runtime did not answer."""
        if trio.current_time() >= self._described_at + SILENT_PAUSE_S:
            self._news.set()

    def describe_again(self) -> None:
        """Describe it at once: something other than a runtime has changed."""
        self._news.set()

    async def describe(self) -> NodeDescription:
        """Ask every executor, and return the machine's present description."""
        description = limit_drivers(self._base())
        silent: dict[str, str] = {}
        for kind, executor in self._executors.items():
            silent[kind] = f"no answer within {TIMEOUT_S:g} s"
            with trio.move_on_after(TIMEOUT_S):
                try:
                    description = await executor.describe(description)
                    del silent[kind]
                    self._answered.add(kind)
                except ExecutorError as error:
                    silent[kind] = str(error)
        self._log_changes(silent)
        self._silent = silent
        whole = completed(description, self.newest) if silent else description
        self.newest = evolve(whole, silent=tuple(sorted(silent)))
        self._news = trio.Event()
        self._described_at = trio.current_time()
        self._first_described_at = min(self._first_described_at, self._described_at)
        self._said = self.newest if self._takes_tasks else evolve(self.newest, executors=())
        return self._said

    async def recent(self) -> NodeDescription:
        """The last description unless it is out of date, so that a node can register without waiting for its
        executors."""
        is_old = self._news.is_set() or trio.current_time() >= self._described_at + PAUSE_S
        return await self.describe() if is_old else self._said

    async def pause(self) -> None:
        """Wait until the next description is due."""
        with trio.move_on_at(self._described_at + self.pause_s):
            await self._news.wait()

    @property
    def pause_s(self) -> float:
        """Seconds between two descriptions when nothing happens."""
        if not self._silent:
            return PAUSE_S
        silent_s = 0.0 if self._answered & self._silent.keys() else self._described_at - self._first_described_at
        return min(max(SILENT_PAUSE_S, silent_s), PAUSE_S)

    @property
    def notes(self) -> tuple[str, ...]:
        """The kinds of task that could not run here at the last description, each with the reason."""
        return tuple(silence_note(kind, why) for kind, why in self._silent.items())

    def _log_changes(self, silent: dict[str, str]) -> None:
        """Log each change once."""
        for kind, why in silent.items():
            if self._silent.get(kind) != why:
                log.info("%s", silence_note(kind, why))
        for kind in self._silent.keys() - silent.keys():
            log.info("%s tasks can be placed here again", kind)


def limit_drivers(description: NodeDescription) -> NodeDescription:
    """Report the largest CSI plugins as faulty, without their details, until the others fit into `DRIVERS_BYTES_MAX`."""
    sizes = {driver.name: len(dumps(driver, DriverDescription)) for driver in description.drivers}
    excess = sum(sizes.values()) - DRIVERS_BYTES_MAX
    if excess <= 0:
        return description
    drivers = {driver.name: driver for driver in description.drivers}
    for name in sorted(sizes, key=sizes.__getitem__, reverse=True):
        if excess > 0:
            drivers[name] = DriverDescription(name, problem="the descriptions of this node's drivers are too large")
            excess -= sizes[name] - len(dumps(drivers[name], DriverDescription))
    return evolve(description, drivers=tuple(drivers.values()))


def completed(now: NodeDescription, before: NodeDescription) -> NodeDescription:
    """`now`, with what it lacks filled in from `before`. Its executors are only those that answer now."""
    resources = evolve(
        now.resources,
        nano_cpus=now.resources.nano_cpus or before.resources.nano_cpus,
        memory_bytes=now.resources.memory_bytes or before.resources.memory_bytes,
        generic=now.resources.generic or before.resources.generic,
    )
    return evolve(
        offers.completed(now, before),
        platform=before.platform if now.platform == Platform() else now.platform,
        resources=resources,
        engine_version=now.engine_version or before.engine_version,
        engine_labels={**before.engine_labels, **now.engine_labels},
        guests=now.guests if "docker" in now.executors else before.guests,
    )
