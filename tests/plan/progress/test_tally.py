"""Tests that incrementally maintained task counts equal those of a full scan."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.events import Event
from swarm.model.ids import Instant, NodeId
from swarm.model.specs import Global, ReplicatedJob
from swarm.model.states import NodeState, TaskState
from swarm.plan.progress.counts import REPEATED_FAILURE_WINDOW_S, count_service_tasks, is_failing_repeatedly
from swarm.plan.progress.tally import OBJECTS_PER_SLICE, TaskTally
from tests.plan.world import World, spec

STEPS = ("scale", "update", "break", "down", "ready", "remove", "create", "node", "time")


def build_tally(world: World) -> TaskTally:
    tally = TaskTally()
    for _ in tally.build(world.store):
        pass
    return tally


def subscribe_tally(world: World, tally: TaskTally) -> None:
    def look(world: World, event: Event) -> None:
        tally.apply([event], world.store.version)

    world.checks.append(look)


def get_counts(tally: TaskTally) -> dict[str, object]:
    return {
        id: ({state: number for state, number in one.states.items() if number}, one.running, one.wanted, one.desired)
        for id, one in tally.services.items()
    }


def step(world: World, name: str) -> None:
    web = world.store.get_service_by_name("web")
    if name == "create" and web is None:
        world.create(spec(replicas=2))
    elif name == "scale" and web is not None:
        world.scale(4 if getattr(web.spec.mode, "replicas", 0) < 4 else 1)
    elif name == "update" and web is not None:
        world.declare(evolve(web.spec, task=evolve(web.spec.task, force_update=web.spec.task.force_update + 1)))
    elif name == "break":
        world.broken ^= {"1"}
    elif name in ("down", "ready"):
        world.set_node("b", state=NodeState[name.upper()])
    elif name == "remove" and web is not None:
        world.remove()
    elif name == "node" and world.store.node(NodeId("c")) is None:
        world.add_node("c")
    world.pass_time(1)


@settings(max_examples=40, deadline=None)
@given(st.lists(st.sampled_from(STEPS), max_size=12), st.integers(0, 6))
def test_incremental_counts_equal_a_full_scan(steps: list[str], begin: int) -> None:
    world = World("a b")
    world.create(spec(replicas=2))
    world.create(spec("each", mode=Global()))
    world.run()
    tally = TaskTally()
    for number, name in enumerate([*steps, "time"]):
        if number == min(begin, len(steps)):
            tally = build_tally(world)
            subscribe_tally(world, tally)
        step(world, name)
    fresh, lost = build_tally(world), tally.count_lost_tasks(world.store)
    assert get_counts(tally) == get_counts(fresh)
    for service in world.store.services():
        counts, one = count_service_tasks(world.store, service), tally.services[service.id]
        assert (one.running - lost[service.id], one.desired) == (counts.running, counts.desired)


def test_batches_already_seen_by_the_initial_scan_are_skipped() -> None:
    """These batches are queued while the initial scan runs."""
    world = World("a")
    world.create(spec(replicas=3))
    late: list[tuple[Event, int]] = []
    world.checks.append(lambda world, event: late.append((event, world.store.version)))
    world.run()
    tally = build_tally(world)
    world.scale(1)
    world.run()
    for event, index in late:
        tally.apply([event], index)  # type: ignore[arg-type]
    (one,) = tally.services.values()
    assert (one.running, one.desired) == (1, 1)


def test_failures_are_counted_and_removed_services_forgotten() -> None:
    world = World("a")
    tally = build_tally(world)
    subscribe_tally(world, tally)
    world.broken.add("1")
    world.create(spec())
    world.pass_time(3)
    (one,) = tally.services.values()
    assert one.failures == sum(task.status.state is TaskState.FAILED for task in world.tasks()) > 0
    world.remove()
    world.pass_time(100)
    assert not tally.services


def test_repeatedly_failing_slot_is_detected_between_failures() -> None:
    world = World("a b")
    world.broken.add("1")
    world.create(spec())
    world.run()
    assert not is_failing_repeatedly(world.store, world.service(), world.now), "once is no habit"
    world.pass_time(12)
    assert is_failing_repeatedly(world.store, world.service(), world.now)
    assert not is_failing_repeatedly(world.store, world.service(), Instant(world.now + REPEATED_FAILURE_WINDOW_S)), (
        "that is long ago"
    )
    world.declare(spec(version="2"))
    assert not is_failing_repeatedly(world.store, world.service(), world.now), "the new revision has not failed"


def test_job_with_failing_tasks_is_retried_and_not_reported_as_failing() -> None:
    world = World("a")
    world.broken.add("1")
    world.create(spec(mode=ReplicatedJob(1, 1)))
    world.pass_time(30)
    assert not is_failing_repeatedly(world.store, world.service(), world.now)


def test_scan_yields_after_a_large_service_and_counts_concurrent_changes_once() -> None:
    world, tally = World(), TaskTally()
    world.create(spec("large", OBJECTS_PER_SLICE))
    world.create(spec(replicas=1))
    world.settle()
    building = tally.build(world.store)
    next(building)
    assert list(tally.services) == [world.service("large").id]
    subscribe_tally(world, tally)
    world.create(spec("late", 2))
    world.settle()
    assert [*building] == []
    assert get_counts(tally) == get_counts(build_tally(world))
