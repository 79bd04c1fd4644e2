"""Tests for replaying planner decisions from a log and reporting where another version decides differently."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Advance, Change, Transaction, Update
from swarm.model.ids import Instant, TaskId, Version
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.plan.base import Plan, Planner
from swarm.plan.replay import (
    NO_DECISION_TEXT,
    UNMATCHED_DECISION_GRACE_S,
    DecisionComparison,
    RaftLogReplay,
    extract_decisions,
)
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.world import CountingIds, World, make_running_world, planners, spec

Log = list[tuple[Sequence[Transaction], Version]]


def record_log(story: Callable[[World], None], scheduler: Planner[Any] | None = None) -> Log:
    """Run a scenario and return its log, as the managers would write it."""
    log: Log = []
    world = World(all=[scheduler or Scheduler(), *planners()])
    commit = world.rehearsal.commit

    def write(groups: Sequence[Transaction], index: Version | None = None) -> Any:
        done = commit(groups, index)
        log.append((groups, world.store.version))
        return done

    world.rehearsal.commit = write  # type: ignore[method-assign]
    first = world.store.dump()
    story(world)
    log.insert(0, ([], Version(0)))
    log[0] = (first, Version(1))  # type: ignore[assignment]  # the state before the story
    return log


def replay_log(log: Log, *made: Planner[Any]) -> list[DecisionComparison]:
    store = Store()
    store.restore(log[0][0], log[0][1])  # type: ignore[arg-type]
    replay = RaftLogReplay(store, made or [Scheduler(), *planners()], CountingIds("again"))
    found = [each for groups, index in log[1:] for each in replay.apply_entry(groups, index)]
    return [*found, *replay.iter_unmatched_decisions()]


def run_deploy(world: World) -> None:
    for name in ("a", "b", "c"):
        world.add_node(name)
    world.create(spec("web", 5))
    world.create(spec("db", 1))
    world.run()


def run_update(world: World) -> None:
    run_deploy(world)
    world.declare(spec("web", 5, version="2"))
    world.pass_time(300)


def run_node_loss(world: World) -> None:
    run_deploy(world)
    world.set_node("b", state=NodeState.DOWN)
    world.pass_time(600)
    world.scale(2)
    world.run()


@pytest.mark.parametrize("story", [run_deploy, run_update, run_node_loss])
def test_same_planners_reproduce_the_recorded_decisions(story: Callable[[World], None]) -> None:
    found = replay_log(record_log(story))
    assert len(found) >= 12 and [each for each in found if not each.is_same] == []
    assert {each.task for each in found} >= {"web.1", "db.1"}


def test_decisions_made_only_in_the_log_are_reported() -> None:
    differing = [each for each in replay_log(record_log(run_deploy), *planners()) if not each.is_same]
    assert len(differing) == 6 and all(
        each.today == NO_DECISION_TEXT and "is assigned to" in each.then for each in differing
    )


class IdleScheduler:
    """A scheduler that places nothing."""

    name, slice_keys = "scheduler", 1

    def start(self, view: Any, quarantined_ids: Any = ()) -> tuple[None, tuple[str, ...]]:
        return None, ()

    def dirty(self, event: Any, memory: None) -> tuple[str, ...]:
        return ()

    def plan(self, *_: Any) -> Plan[None]:
        return Plan(None)


def test_decisions_made_only_in_the_replay_are_reported() -> None:
    def waits(world: World) -> None:
        run_deploy(world)
        world.pass_time(60)
        world.create(spec("late"))

    differing = [each for each in replay_log(record_log(waits, IdleScheduler())) if not each.is_same]
    assert len(differing) == 6 and all(
        each.then == NO_DECISION_TEXT and "is assigned to" in each.today for each in differing
    )


def test_replay_is_unaffected_by_leader_changes() -> None:
    log = record_log(run_node_loss)
    store = Store()
    store.restore(log[0][0], log[0][1])  # type: ignore[arg-type]
    replay = RaftLogReplay(store, [Scheduler(), *planners()], CountingIds("again"))
    for groups, index in log[1:]:
        replay.restart_planners()
        assert all(each.is_same for each in replay.apply_entry(groups, index))


def test_duplicate_decision_in_one_entry_counts_once() -> None:
    """A planner may stop a task for its slot and again for its service."""
    log = record_log(run_update)
    twice = [
        ([*groups, *(it for it in groups if all(map(_is_stop, it)))], index) if number else (groups, index)
        for number, (groups, index) in enumerate(log)
    ]
    assert twice != log and replay_log(twice) == replay_log(log)


def _is_stop(change: Change) -> bool:
    return isinstance(change, Advance) and change.desired is not None and change.status is None


def test_stop_by_advance_or_update_is_one_decision_and_no_ops_are_ignored() -> None:
    world = make_running_world(1)
    (task,) = world.live()
    reason = TaskReason(ReasonCode.SCALED_DOWN, "too many")
    for stop in (
        Advance(task.id, TaskState.SHUTDOWN, reason=reason),
        Update(evolve(task, desired=TaskState.SHUTDOWN, reason=reason)),
    ):
        (found,) = extract_decisions(world.store, [(stop,)])
        assert (found.key, found.task, found.text) == (
            ("end", task.id),
            "web.1",
            "gets desired state shutdown: too many",
        )
    idle = (Advance(task.id, task.desired), Update(task), Advance(TaskId("gone"), TaskState.SHUTDOWN))
    assert [*extract_decisions(world.store, [idle])] == []


def test_task_created_only_in_the_replay_is_reported_after_the_grace_period() -> None:
    world = World("a")
    world.create(spec())
    replay = RaftLogReplay(world.store, planners(), CountingIds())

    def enter(after_s: float) -> list[DecisionComparison]:
        """Replay an entry that only advances the time."""
        touched = Update(evolve(world.service(), updated_at=Instant(world.now + after_s)))
        assert [*replay.apply_entry([(touched,)], Version(world.store.version + 1))] == []
        return [*replay.iter_unmatched_decisions()]

    assert enter(0) == enter(UNMATCHED_DECISION_GRACE_S) == []
    (left,) = enter(UNMATCHED_DECISION_GRACE_S + 1)
    assert (left.task, left.then, left.at) == ("web.1", NO_DECISION_TEXT, world.now) and left.today.startswith(
        "is created"
    )
