"""Counts that follow changes are the same as those of a walk."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.events import Event
from swarm.model.ids import Instant, NodeId
from swarm.model.specs import Global, ReplicatedJob
from swarm.model.states import NodeState, TaskState
from swarm.plan.progress.counts import FAILING_S, keeps_failing, service_counts
from swarm.plan.progress.tally import SLICE, Tally
from tests.plan.world import World, spec

STEPS = ("scale", "update", "break", "down", "ready", "remove", "create", "node", "time")


def built(world: World) -> Tally:
    tally = Tally()
    for _ in tally.build(world.store):
        pass
    return tally


def following(world: World, tally: Tally) -> None:
    def look(world: World, event: Event) -> None:
        tally.apply([event], world.store.version)

    world.checks.append(look)


def counts_of(tally: Tally) -> dict[str, object]:
    return {
        id: ({state: number for state, number in one.states.items() if number}, one.running, one.wanted, one.desired)
        for id, one in tally.services.items()
    }


def step(world: World, name: str) -> None:
    web = world.store.service_named("web")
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
def test_followed_counts_are_those_of_a_walk(steps: list[str], begin: int) -> None:
    world = World("a b")
    world.create(spec(replicas=2))
    world.create(spec("each", mode=Global()))
    world.run()
    tally = Tally()
    for number, name in enumerate([*steps, "time"]):
        if number == min(begin, len(steps)):
            tally = built(world)
            following(world, tally)
        step(world, name)
    fresh, lost = built(world), tally.lost(world.store)
    assert counts_of(tally) == counts_of(fresh)
    for service in world.store.services():
        counts, one = service_counts(world.store, service), tally.services[service.id]
        assert (one.running - lost[service.id], one.desired) == (counts.running, counts.desired)


def test_batches_that_the_first_count_has_seen_are_left_out() -> None:
    """They are queued while the services are counted."""
    world = World("a")
    world.create(spec(replicas=3))
    late: list[tuple[Event, int]] = []
    world.checks.append(lambda world, event: late.append((event, world.store.version)))
    world.run()
    tally = built(world)
    world.scale(1)
    world.run()
    for event, index in late:
        tally.apply([event], index)  # type: ignore[arg-type]
    (one,) = tally.services.values()
    assert (one.running, one.desired) == (1, 1)


def test_failures_are_counted_and_removed_services_forgotten() -> None:
    world = World("a")
    tally = built(world)
    following(world, tally)
    world.broken.add("1")
    world.create(spec())
    world.pass_time(3)
    (one,) = tally.services.values()
    assert one.failures == sum(task.status.state is TaskState.FAILED for task in world.tasks()) > 0
    world.remove()
    world.pass_time(100)
    assert not tally.services


def test_a_slot_that_fails_again_and_again_is_seen_between_two_failures() -> None:
    world = World("a b")
    world.broken.add("1")
    world.create(spec())
    world.run()
    assert not keeps_failing(world.store, world.service(), world.now), "once is no habit"
    world.pass_time(12)
    assert keeps_failing(world.store, world.service(), world.now)
    assert not keeps_failing(world.store, world.service(), Instant(world.now + FAILING_S)), "that is long ago"
    world.declare(spec(version="2"))
    assert not keeps_failing(world.store, world.service(), world.now), "the new revision has not failed"


def test_a_job_whose_tasks_fail_is_tried_again_and_not_called_failing() -> None:
    world = World("a")
    world.broken.add("1")
    world.create(spec(mode=ReplicatedJob(1, 1)))
    world.pass_time(30)
    assert not keeps_failing(world.store, world.service(), world.now)


def test_a_count_pauses_after_a_large_service_and_takes_changes_meanwhile_once() -> None:
    world, tally = World(), Tally()
    world.create(spec("large", SLICE))
    world.create(spec(replicas=1))
    world.settle()
    building = tally.build(world.store)
    next(building)
    assert list(tally.services) == [world.service("large").id]
    following(world, tally)
    world.create(spec("late", 2))
    world.settle()
    assert [*building] == []
    assert counts_of(tally) == counts_of(built(world))
