"""Shrinks the product's internal limits, so that a small cluster reaches code paths that would otherwise need thousands
of tasks.

A limit decides when work is split or deferred, never what the result is, so any value must work. The seed determines
which limits are small. They are module and class constants, and are restored when the scenario ends.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pkgutil import resolve_name
from typing import Final

from swarm.actors.raft import member as raft_member
from swarm.raft.config import Config
from swarm.testing.world import World

SMALL: Final = 6
LEAST: Final = {"SLOT_CHANGES_PER_PLAN_MAX": 4, "DELETIONS_PER_PLAN_MAX": 4}
"""The minimum values of limits. A plan's budget must cover visiting a service, visiting a slot, and one change; with
less, no progress is made.
"""
STORIES: Final = 4
"""One in this many scenarios has small limits."""
RAFT: Final = ("append_entries_max", "inflight_appends_max", "snapshot_window")
"""The fields of a Raft member's `Config` that limit how much of the log is in flight to a follower, and in what batch
sizes.
"""
LIMITS: Final = (
    ("actors.store.proposals", "ENTRY_CHANGES_MAX"),
    ("actors.raft.log.feed", "APPLY_BATCH_BYTES"),
    ("actors.manager.planner_loop", "STORE_WATCH_WINDOW"),
    ("actors.manager.planner_loop:ControlLoop", "mailbox_capacity"),
    ("actors.control.streams.progress", "STORE_WATCH_WINDOW"),
    ("actors.dispatcher.dispatcher", "STORE_WATCH_WINDOW"),
    ("actors.dispatcher.dispatcher:Dispatcher", "mailbox_capacity"),
    ("actors.manager.admission", "STORE_WATCH_WINDOW"),
    ("actors.manager.admission:PeerAdmission", "mailbox_capacity"),
    ("actors.manager.roles", "STORE_WATCH_WINDOW"),
    ("actors.manager.manager", "LEADERSHIP_WATCH_WINDOW"),
    ("actors.dispatcher.batch", "STATUSES_PER_PROPOSAL_MAX"),
    ("actors.dispatcher.batch", "NODES_PER_PROPOSAL_MAX"),
    ("actors.dispatcher.sessions", "SESSIONS_PER_TURN_MAX"),
    ("actors.dispatcher.sessions", "TASKS_PER_TURN_MAX"),
    ("actors.agent.reporter", "STATUSES_PER_REPORT_MAX"),
    ("actors.agent.session", "STREAM_WINDOW"),
    ("plan.services.orchestrator", "SLOT_CHANGES_PER_PLAN_MAX"),
    ("plan.services.orchestrator", "SLOTS_PER_PLAN_MAX"),
    ("plan.reap", "DELETIONS_PER_PLAN_MAX"),
    ("plan.reap", "SLOTS_PER_PLAN_MAX"),
    ("plan.progress.progress", "ITEMS_PER_SLICE"),
    ("plan.progress.progress", "SLOTS_LISTED_PER_SLICE"),
    ("plan.scheduler.turn", "PLACEMENTS_PER_PLAN_MAX"),
    ("plan.scheduler.turn", "NODES_PER_PLAN_MAX"),
    ("plan.scheduler.planner", "TASKS_LOADED_PER_PLAN_MAX"),
    ("plan.scheduler.node_set", "CHANGE_LOG_ENTRIES_MIN"),
    ("plan.scheduler.memory", "CACHED_REQUIREMENTS_MAX"),
    ("runtime.supervise", "TURNS_PER_BATCH_MAX"),
    ("runtime.step", "RUNS_PER_STEP_MAX"),
    ("wire.connection", "FRAME_BATCH_BYTES"),
)
"""The module or class that holds each limit, and the limit's name. A store watcher overflows when its mailbox and
window are both full.
"""


@contextmanager
def apply_random_limits(world: World) -> Iterator[None]:
    """Apply the seed's limits for the duration of the context."""
    draw = world.entropy.integer
    if draw(1, STORIES) > 1:
        yield
        return
    world.checkers.probe("small limits")
    before = []
    try:
        for path, name in LIMITS:
            value = draw(LEAST.get(name, 1), SMALL)
            if draw(0, 1):
                owner = resolve_name(f"swarm.{path}")
                before.append((owner, name, getattr(owner, name)))
                setattr(owner, name, value)
        with limit_raft_appends(world):
            yield
    finally:
        for owner, name, value in reversed(before):
            setattr(owner, name, value)


@contextmanager
def limit_raft_appends(world: World) -> Iterator[None]:
    """Limit the log entries that a Raft member has in flight for the duration of the context, so that followers receive
    small batches.
    """
    config = partial(Config, **{name: world.entropy.integer(1, SMALL) for name in RAFT})
    raft_member.Config = config  # type: ignore[misc,assignment]  # it is only called
    try:
        yield
    finally:
        raft_member.Config = Config  # type: ignore[misc]
