"""Defines planted bugs in the rule that members stop one at a time. See `plants.py`."""

from __future__ import annotations

from typing import Any

from swarm.plan.members import quorum
from swarm.plan.services import members
from swarm.plan.volumes import migration

Patch = tuple[Any, Any, Any]


def running_member_counts_as_ready() -> list[Patch]:
    """A member is stopped while another one runs, but has not caught up."""
    describe = quorum._describe_problem
    return [(quorum, "_describe_problem", lambda view, task: "" if task.is_up else describe(view, task))]


def drain_ignores_other_members() -> list[Patch]:
    """The orchestrator stops a member without asking."""
    return [(members, "find_stop_obstacle", lambda view, task, now: "")]


def move_ignores_other_members() -> list[Patch]:
    """A volume's move stops a member without asking."""
    return [(migration, "find_stop_obstacle", lambda view, task, now: "")]


PLANTS = (running_member_counts_as_ready, drain_ignores_other_members, move_ignores_other_members)
