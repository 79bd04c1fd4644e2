"""What was decided is decided again from its log, and another version's decisions are told beside it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Advance, Change, Group, Update
from swarm.model.ids import Instant, TaskId, Version
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.plan.base import Plan, Planner
from swarm.plan.replay import GRACE_S, NOTHING, Replay, Replayed, decisions
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.world import CountingIds, World, planners, spec, started

Log = list[tuple[Sequence[Group], Version]]


def recorded(story: Callable[[World], None], scheduler: Planner[Any] | None = None) -> Log:
    """The log of a story, as the managers write it."""
    log: Log = []
    world = World(all=[scheduler or Scheduler(), *planners()])
    commit = world.rehearsal.commit

    def write(groups: Sequence[Group], index: Version | None = None) -> Any:
        done = commit(groups, index)
        log.append((groups, world.store.version))
        return done

    world.rehearsal.commit = write  # type: ignore[method-assign]
    first = world.store.dump()
    story(world)
    log.insert(0, ([], Version(0)))
    log[0] = (first, Version(1))  # type: ignore[assignment]  # the state before the story
    return log


def replayed(log: Log, *made: Planner[Any]) -> list[Replayed]:
    store = Store()
    store.restore(log[0][0], log[0][1])  # type: ignore[arg-type]
    replay = Replay(store, made or [Scheduler(), *planners()], CountingIds("again"))
    found = [each for groups, index in log[1:] for each in replay.enter(groups, index)]
    return [*found, *replay.left()]


def deploys(world: World) -> None:
    for name in ("a", "b", "c"):
        world.add_node(name)
    world.create(spec("web", 5))
    world.create(spec("db", 1))
    world.run()


def updates(world: World) -> None:
    deploys(world)
    world.declare(spec("web", 5, version="2"))
    world.pass_time(300)


def loses(world: World) -> None:
    deploys(world)
    world.set_node("b", state=NodeState.DOWN)
    world.pass_time(600)
    world.scale(2)
    world.run()


@pytest.mark.parametrize("story", [deploys, updates, loses])
def test_the_same_planners_decide_the_same(story: Callable[[World], None]) -> None:
    found = replayed(recorded(story))
    assert len(found) >= 12 and [each for each in found if not each.is_same] == []
    assert {each.task for each in found} >= {"web.1", "db.1"}


def test_what_another_version_decides_stands_beside_it() -> None:
    differing = [each for each in replayed(recorded(deploys), *planners()) if not each.is_same]
    assert len(differing) == 6 and all(each.today == NOTHING and "goes to" in each.then for each in differing)


class Idle:
    """A scheduler that places nothing."""

    name, slice_keys = "scheduler", 1

    def start(self, view: Any, aside: Any = ()) -> tuple[None, tuple[str, ...]]:
        return None, ()

    def dirty(self, event: Any, memory: None) -> tuple[str, ...]:
        return ()

    def plan(self, *_: Any) -> Plan[None]:
        return Plan(None)


def test_what_is_decided_today_alone_is_told_too() -> None:
    def waits(world: World) -> None:
        deploys(world)
        world.pass_time(60)
        world.create(spec("late"))

    differing = [each for each in replayed(recorded(waits, Idle())) if not each.is_same]
    assert len(differing) == 6 and all(each.then == NOTHING and "goes to" in each.today for each in differing)


def test_a_new_leader_decides_the_same() -> None:
    log = recorded(loses)
    store = Store()
    store.restore(log[0][0], log[0][1])  # type: ignore[arg-type]
    replay = Replay(store, [Scheduler(), *planners()], CountingIds("again"))
    for groups, index in log[1:]:
        replay.new_leader()
        assert all(each.is_same for each in replay.enter(groups, index))


def test_a_decision_that_one_entry_has_twice_is_one() -> None:
    """A planner may stop a task for its slot and again for its service."""
    log = recorded(updates)
    twice = [
        ([*groups, *(it for it in groups if all(map(_stops, it)))], index) if number else (groups, index)
        for number, (groups, index) in enumerate(log)
    ]
    assert twice != log and replayed(twice) == replayed(log)


def _stops(change: Change) -> bool:
    return isinstance(change, Advance) and change.desired is not None and change.status is None


def test_a_task_ends_by_an_advance_or_an_update_but_only_once() -> None:
    world = started(1)
    (task,) = world.live()
    reason = Reason(ReasonCode.SCALED_DOWN, "too many")
    for stop in (
        Advance(task.id, TaskState.SHUTDOWN, reason=reason),
        Update(evolve(task, desired=TaskState.SHUTDOWN, reason=reason)),
    ):
        (found,) = decisions(world.store, [(stop,)])
        assert (found.key, found.task, found.text) == (("end", task.id), "web.1", "shall be shutdown: too many")
    idle = (Advance(task.id, task.desired), Update(task), Advance(TaskId("gone"), TaskState.SHUTDOWN))
    assert [*decisions(world.store, [idle])] == []


def test_a_task_that_is_made_today_alone_is_reported_once_the_managers_had_time_for_it() -> None:
    world = World("a")
    world.create(spec())
    replay = Replay(world.store, planners(), CountingIds())

    def enter(after_s: float) -> list[Replayed]:
        """An entry that only says what time it is."""
        touched = Update(evolve(world.service(), updated_at=Instant(world.now + after_s)))
        assert [*replay.enter([(touched,)], Version(world.store.version + 1))] == []
        return [*replay.left()]

    assert enter(0) == enter(GRACE_S) == []
    (left,) = enter(GRACE_S + 1)
    assert (left.task, left.then, left.at) == ("web.1", NOTHING, world.now) and left.today.startswith("is made")
