"""Defines planted bugs in the release of a routed service, which the careless operator must find. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio

from swarm.actors.agent.tasks.routed_ports import RoutedPorts
from swarm.model.states import TaskState
from swarm.plan.nodes import readiness
from swarm.plan.services import moves, repair, update

Patch = tuple[Any, Any, Any]


def running_is_taken_for_serving() -> list[Patch]:
    """The old task stops as soon as its successor's program has started."""

    def may_take_over(ctx: Any, successor: Any, task: Any) -> bool:
        return successor.status.state is TaskState.RUNNING

    return [(module, "may_take_over", may_take_over) for module in (moves, repair)]


def new_version_skips_its_trial() -> list[Patch]:
    """A new version gets requests as soon as it responds."""
    return [(readiness, "compute_trial_s", lambda spec: 0.0)]


def open_requests_are_not_awaited() -> list[Patch]:
    """A task gets its stop signal while it is handling requests."""

    async def wait_for_open_requests(self: Any, status: Any) -> None:
        await trio.lowlevel.checkpoint()

    return [(RoutedPorts, "wait_for_open_requests", wait_for_open_requests)]


def old_task_is_not_counted() -> list[Patch]:
    """An update goes on to the next slot while the old task still runs."""
    return [(update, "_find_overlap_deadline", lambda ctx, tasks: 0.0)]


def failed_release_leaves_the_site_down() -> list[Patch]:
    """An update pauses although it has stopped the route's only task."""
    return [(update, "find_outage", lambda ctx, failed: None)]


PLANTS = (
    failed_release_leaves_the_site_down,
    running_is_taken_for_serving,
    new_version_skips_its_trial,
    open_requests_are_not_awaited,
    old_task_is_not_counted,
)
