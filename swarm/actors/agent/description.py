"""Builds the node description from the executors, and refreshes it periodically because runtimes can start and stop.

A runtime that does not respond gets no new tasks. It is reported in one of two ways (see `plan/nodes/runtimes.py`):

- `stalled`, if it is slow, or if it fails although its tasks still run. It stays in `executors`, so work in progress goes on.
- `silent`, if it fails and none of its tasks is known to run. It is removed from `executors`.

The rest of the description is kept, since an engine restart does not change facts such as the host's memory size.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping

import trio
from attrs import evolve

from swarm.executors.base import Executor, ExecutorError
from swarm.model.codec.plain import dumps
from swarm.model.node_offers import fill_missing_fields as fill_missing_fields  # released here
from swarm.model.specs import CsiPluginDescription, NodeDescription
from swarm.plan.nodes.runtimes import format_unresponsive_runtime_note

log = logging.getLogger("swarm.agent")

EXECUTOR_DESCRIBE_TIMEOUT_S = 5.0
"""Seconds to wait for an executor to describe itself while the node's registration depends on the answer."""
STALL_TIMEOUT_S = 15.0
"""Seconds to wait for an executor at other times, before it is reported as stalled."""
DESCRIPTION_REFRESH_INTERVAL_S = 20.0
"""Seconds between refreshes of the node description."""
UNRESPONSIVE_POLL_INTERVAL_S = 1.0
"""Seconds between refreshes while an executor that used to respond is unresponsive, since tasks may be waiting for it.

An executor that has never responded is polled with backoff, because after a boot the engine often starts later than the
node.
"""
CSI_DESCRIPTIONS_BYTES_MAX = 32 * 1024
"""The size limit for the reports of all CSI plugins: half of the leader's limit for a node's description."""


class NodeDescriber:
    """The builder of this node's description. `newest` holds the latest result."""

    def __init__(
        self,
        get_base_description: Callable[[], NodeDescription],
        executors: Mapping[str, Executor],
        has_running_tasks: Callable[[str], bool] = lambda kind: False,
    ) -> None:
        """Create a describer. `has_running_tasks` tells whether tasks of a runtime kind run, without asking the runtime."""
        self._has_running_tasks = has_running_tasks
        self._base = get_base_description
        self._executors = executors
        self._unresponsive: dict[str, str] = {}
        """The error of each executor that did not respond to the last refresh, keyed by runtime kind."""
        self._ever_responded: set[str] = set()
        """The runtime kinds that have responded at least once, even if they are unresponsive now."""
        self.newest = NodeDescription()
        self._reported = self.newest
        self._described_at = -math.inf
        self._first_described_at = math.inf
        self._accepts_tasks = True
        self._refresh_requested = trio.Event()
        """An event that is set to trigger the next refresh immediately."""

    def set_accepts_tasks(self, accepts_tasks: bool) -> None:
        """Set whether new tasks may be scheduled on this node. While `accepts_tasks` is false, the node reports no
        executors to the managers.
        """
        if accepts_tasks is not self._accepts_tasks:
            self._accepts_tasks = accepts_tasks
            self._refresh_requested.set()

    def request_runtime_check(self) -> None:
        """Request an early refresh because a runtime did not respond, unless the last refresh was very recent."""
        if trio.current_time() >= self._described_at + UNRESPONSIVE_POLL_INTERVAL_S:
            self._refresh_requested.set()

    def request_refresh(self) -> None:
        """Request an immediate refresh because something other than a runtime has changed."""
        self._refresh_requested.set()

    async def describe(self, timeout_s: float = EXECUTOR_DESCRIBE_TIMEOUT_S) -> NodeDescription:
        """Query every executor, waiting up to `timeout_s` for each, and return the current node description."""
        base = description = limit_csi_descriptions(self._base())
        unresponsive: dict[str, str] = {}
        stopped: set[str] = set()
        for kind, executor in self._executors.items():
            try:
                with trio.fail_after(timeout_s):
                    description = await executor.describe(description)
                self._ever_responded.add(kind)
            except trio.TooSlowError:
                unresponsive[kind] = f"no response within {timeout_s:g} s"
            except ExecutorError as error:
                unresponsive[kind] = str(error)
                if not self._has_running_tasks(kind):
                    stopped.add(kind)
        self._log_availability_changes(unresponsive)
        self._unresponsive = unresponsive
        stalled = tuple(sorted(unresponsive.keys() - stopped))
        executors = tuple(sorted({*description.executors, *stalled}))
        description = evolve(description, executors=executors, silent=tuple(sorted(stopped)), stalled=stalled)
        self.newest = fill_missing_fields(description, self.newest) if unresponsive else description
        if limit_csi_descriptions(self._base()) == base:  # otherwise a slow executor has made the result outdated
            self._refresh_requested = trio.Event()
        self._described_at = trio.current_time()
        self._first_described_at = min(self._first_described_at, self._described_at)
        self._reported = self.newest if self._accepts_tasks else evolve(self.newest, executors=())
        return self._reported

    async def get_recent_description(self) -> NodeDescription:
        """Return the cached description, refreshing it only if it is stale, so that the node can register without
        waiting for its executors.
        """
        is_old = (
            self._refresh_requested.is_set()
            or trio.current_time() >= self._described_at + DESCRIPTION_REFRESH_INTERVAL_S
        )
        return await self.describe() if is_old and not self.newest.stalled else self._reported

    async def wait_for_refresh(self) -> None:
        """Wait until the next refresh is due."""
        with trio.move_on_at(self._described_at + self.refresh_interval_s):
            await self._refresh_requested.wait()

    @property
    def refresh_interval_s(self) -> float:
        """The current interval between refreshes of the node description, in seconds. An explicit request can trigger a
        refresh sooner.
        """
        if not self._unresponsive:
            return DESCRIPTION_REFRESH_INTERVAL_S
        # Waiting as long as the time since the first refresh doubles the interval for executors that have never responded.
        is_expected = self.newest.stalled or self._ever_responded & self._unresponsive.keys()
        silent_s = 0.0 if is_expected else self._described_at - self._first_described_at
        return min(max(UNRESPONSIVE_POLL_INTERVAL_S, silent_s), DESCRIPTION_REFRESH_INTERVAL_S)

    @property
    def notes(self) -> tuple[str, ...]:
        """One note for each runtime kind that was unavailable at the last refresh, with the reason."""
        return tuple(note for _, note in self.runtime_notes)

    @property
    def runtime_notes(self) -> tuple[tuple[str, str], ...]:
        """The `notes` as (runtime kind, note) pairs."""
        return tuple((kind, format_unresponsive_runtime_note(kind, why)) for kind, why in self._unresponsive.items())

    def _log_availability_changes(self, unresponsive: dict[str, str]) -> None:
        """Log each change in an executor's availability once."""
        for kind, reason in unresponsive.items():
            if self._unresponsive.get(kind) != reason:
                log.info("%s", format_unresponsive_runtime_note(kind, reason))
        for kind in sorted(self._unresponsive.keys() - unresponsive.keys()):
            log.info("%s tasks can be scheduled on this node again", kind)


def limit_csi_descriptions(description: NodeDescription) -> NodeDescription:
    """Shrink the CSI plugin reports in a node description to fit into `CSI_DESCRIPTIONS_BYTES_MAX`. The plugins with
    the largest reports are marked as faulty, and their details are dropped.
    """
    sizes = {driver.name: len(dumps(driver, CsiPluginDescription)) for driver in description.drivers}
    excess = sum(sizes.values()) - CSI_DESCRIPTIONS_BYTES_MAX
    if excess <= 0:
        return description
    drivers = {driver.name: driver for driver in description.drivers}
    for name in sorted(sizes, key=sizes.__getitem__, reverse=True):
        if excess > 0:
            drivers[name] = CsiPluginDescription(
                name, problem="the descriptions of this node's volume drivers exceed the size limit"
            )
            excess -= sizes[name] - len(dumps(drivers[name], CsiPluginDescription))
    return evolve(description, drivers=tuple(drivers.values()))
