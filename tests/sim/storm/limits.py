"""Stories in which the product's own limits are a handful, so that a small cluster reaches what else takes thousands of tasks.

One idea: a limit says when work is cut into pieces or put off, never what comes out; so any value must do. A seed draws which
of them are small. They are constants of modules and classes, and are put back when the story is over.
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
LEAST: Final = {"CHANGES_A_PLAN": 4}
"""A budget pays for the look at a service, for that at a slot, and for a change; with less nothing would ever be done."""
STORIES: Final = 4
"""One story in so many has small limits."""
RAFT: Final = ("append_entries_max", "inflight_appends_max", "snapshot_window")
"""Fields of what a Raft member is made with: how much of the log is under way to a follower, and in what pieces."""
LIMITS: Final = (
    ("actors.store.proposals", "ENTRY_CHANGES"),
    ("actors.raft.log.feed", "TURN_BYTES"),
    ("actors.manager.planner_loop", "WATCH_WINDOW"),
    ("actors.manager.planner_loop:ControlLoop", "mailbox_capacity"),
    ("actors.control.streams.progress", "WATCH_WINDOW"),
    ("actors.dispatcher.dispatcher", "WATCH_WINDOW"),
    ("actors.dispatcher.dispatcher:Dispatcher", "mailbox_capacity"),
    ("actors.manager.admission", "WATCH_WINDOW"),
    ("actors.manager.admission:Admission", "mailbox_capacity"),
    ("actors.manager.roles", "WATCH_WINDOW"),
    ("actors.manager.manager", "LEADERSHIP_WINDOW"),
    ("actors.dispatcher.batch", "STATUSES_MAX"),
    ("actors.dispatcher.batch", "NODES_MAX"),
    ("actors.dispatcher.sessions", "PUSHES_A_TURN"),
    ("actors.dispatcher.sessions", "TASKS_A_TURN"),
    ("actors.agent.reporter", "REPORTS_MAX"),
    ("actors.agent.session", "WINDOW"),
    ("plan.services.orchestrator", "CHANGES_A_PLAN"),
    ("plan.services.orchestrator", "SLOTS_A_PLAN"),
    ("plan.reap", "CHANGES_A_PLAN"),
    ("plan.reap", "SLOTS_A_PLAN"),
    ("plan.progress.progress", "SLICE"),
    ("plan.progress.progress", "LISTED"),
    ("plan.scheduler.turn", "PLACEMENTS_A_PLAN"),
    ("plan.scheduler.turn", "NODES_A_PLAN"),
    ("plan.scheduler.planner", "TASKS_A_PLAN"),
    ("plan.scheduler.node_set", "LOG_MIN"),
    ("plan.scheduler.memory", "NEEDS_MAX"),
    ("runtime.supervise", "BATCH_TURNS"),
    ("runtime.step", "STEP_ROUNDS"),
    ("wire.connection", "BATCH_BYTES"),
)
"""The module or class that holds a limit, and its name. What follows the store is overrun when mailbox and window are full."""


@contextmanager
def drawn(world: World) -> Iterator[None]:
    """Within it the seed's limits hold."""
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
        with small_appends(world):
            yield
    finally:
        for owner, name, value in reversed(before):
            setattr(owner, name, value)


@contextmanager
def small_appends(world: World) -> Iterator[None]:
    """Within it a Raft member has little of its log under way, so that its followers get it piece by piece."""
    config = partial(Config, **{name: world.entropy.integer(1, SMALL) for name in RAFT})
    raft_member.Config = config  # type: ignore[misc,assignment]  # it is only called
    try:
        yield
    finally:
        raft_member.Config = Config  # type: ignore[misc]
