"""Tests that a scan of a service that is split across several calls gives the same result as a single pass."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain
from unittest import mock

from attrs import evolve
from hypothesis import example, given, settings
from hypothesis import strategies as st

from swarm.model.changes import Advance, Create, Transaction
from swarm.model.events import Event
from swarm.model.ids import Slot, TaskId, Version
from swarm.model.objects import Task
from swarm.model.specs import Global, Replicated, ReplicatedJob, ServiceMode
from swarm.model.states import TaskState
from swarm.plan import reap
from swarm.plan.services import orchestrator
from swarm.plan.services.keys import FULL_RESCAN_SLOT, RESUME_SLOT, make_slot_key
from swarm.plan.services.replicated import ReplicatedPlanner
from tests.examples import examples
from tests.plan.services.test_properties import CALM, CHANGES, TROUBLE, Action, Player, actions, assert_at_rest
from tests.plan.world import CountingIds, World, spec

EXAMPLES = examples(50)
LOOKS = st.sampled_from([1, 2, 5])


@contextmanager
def limit_slots_per_plan(slots: int) -> Iterator[None]:
    """Limit each planner call to examining `slots` slots during full scans of services."""
    with (
        mock.patch.object(orchestrator, "SLOTS_PER_PLAN_MAX", slots),
        mock.patch.object(reap, "SLOTS_PER_PLAN_MAX", slots),
    ):
        yield


def plan_as_new_leader(world: World) -> tuple[list[Transaction], int]:
    """Return the first transactions that a new leader plans for all services, and the number of calls that it needed."""
    planner = ReplicatedPlanner()
    memory, first = planner.start(world.store)
    keys, calls = tuple(first), 0
    while keys:
        plan = planner.plan(world.store, keys, memory, world.now, CountingIds("x"))
        memory, calls = plan.memory, calls + 1
        if plan.groups:
            return list(plan.groups), calls
        keys = plan.again
    return [], calls


@settings(max_examples=EXAMPLES, deadline=None)
@given(actions(*CALM, *TROUBLE, *CHANGES), st.integers(0, 8), LOOKS)
@example([("scale", 2)], 0, 1)
def test_new_leader_plans_the_same_changes_with_and_without_slicing(
    script: list[Action], replicas: int, slots: int
) -> None:
    player = Player(Replicated(replicas))
    for action in script:
        player.play(action)
    whole, _ = plan_as_new_leader(player.world)
    with limit_slots_per_plan(slots):
        sliced, _ = plan_as_new_leader(player.world)
    assert bool(sliced) is bool(whole)
    # One transaction creates the tasks of several slots, and a slice may end within it.
    sliced_changes, whole_changes = list(chain(*sliced)), list(chain(*whole))
    assert sliced_changes == whole_changes[: len(sliced_changes)], (
        "the remaining changes are planned after these commit"
    )


@settings(max_examples=EXAMPLES, deadline=None)
@given(
    actions(*CALM, *TROUBLE, *CHANGES),
    st.sampled_from([Replicated(0), Replicated(4), Replicated(7), Global(), ReplicatedJob(2, 4)]),
    LOOKS,
)
def test_services_scanned_in_slices_converge(script: list[Action], mode: ServiceMode, slots: int) -> None:
    player = Player(mode)
    world = player.world
    with limit_slots_per_plan(slots):
        for action in script:
            if not (isinstance(mode, ReplicatedJob) and action[0] == "roll_back"):
                player.play(action)
        player.heal()
        assert_at_rest(world)
    assert_at_rest(world)
    mode = world.service().spec.mode
    if isinstance(mode, Replicated):
        assert (
            len(world.live()) == len(world.running()) == len({task.slot for task in world.running()}) == mode.replicas
        )


@settings(max_examples=EXAMPLES, deadline=None)
@given(actions(*CALM, "fail", "reject", "scale", "update", "wide", "roll_back", "full"), st.integers(1, 6), LOOKS)
def test_slices_never_run_two_tasks_of_a_slot(script: list[Action], replicas: int, slots: int) -> None:
    player = Player(Replicated(replicas))

    def look(world: World, event: Event) -> None:
        running = Counter(task.slot for task in world.tasks() if task.status.state is TaskState.RUNNING)
        assert max(running.values(), default=0) <= 1

    player.world.checks.append(look)
    with limit_slots_per_plan(slots):
        for action in script:
            player.play(action)


def test_slot_that_changes_during_a_scan_is_examined_again() -> None:
    world = World("a b")
    world.create(spec(replicas=6))
    world.run()
    planner = ReplicatedPlanner()
    memory, _ = planner.start(world.store)
    key = make_slot_key(world.service().id, FULL_RESCAN_SLOT)
    with limit_slots_per_plan(4):
        plan = planner.plan(world.store, [key], memory, world.now, CountingIds("x"))
        assert plan.again == (make_slot_key(world.service().id, RESUME_SLOT),) and not plan.groups
        first = next(task for task in world.tasks() if task.slot == 1)
        stopped = Advance(first.id, desired=TaskState.REMOVE)
        _, events = world.store.apply([(stopped,)], world.store.version + 1)
        for event in events:
            planner.dirty(event, plan.memory)
        plan = planner.plan(world.store, plan.again, plan.memory, world.now, CountingIds("x"))
    (group,) = plan.groups
    assert [change.object.slot for change in group if isinstance(change.object, Task)] == [1]
    assert not plan.memory.works


def test_scan_restarts_after_a_change_without_an_event() -> None:
    world = World("a b")
    world.create(spec(replicas=6))
    world.run()
    planner = ReplicatedPlanner()
    memory, _ = planner.start(world.store)
    key = make_slot_key(world.service().id, FULL_RESCAN_SLOT)
    with limit_slots_per_plan(4):
        plan = planner.plan(world.store, [key], memory, world.now, CountingIds("x"))
        first = next(task for task in world.tasks() if task.slot == 1)
        world.store.apply([(Create(evolve(first, id=TaskId("unheard"))),)], Version(world.store.version + 1))
        calls = 0
        while plan.again:
            plan = planner.plan(world.store, plan.again, plan.memory, world.now, CountingIds("x"))
            calls += 1
            if plan.groups:
                break
    assert calls == 3
    ((stopped,),) = plan.groups
    assert isinstance(stopped, Advance) and stopped.desired is TaskState.SHUTDOWN


def test_excess_slots_that_appear_during_a_scan_are_removed() -> None:
    """This happens when a proposal whose outcome was unknown turns out to be committed."""
    world = World("a b")
    world.create(spec(replicas=6))
    world.run()
    planner = ReplicatedPlanner()
    memory, keys = planner.start(world.store)
    with limit_slots_per_plan(4):
        plan = planner.plan(world.store, list(keys), memory, world.now, CountingIds("x"))
        first = next(task for task in world.tasks() if task.slot == 1)
        late = Create(evolve(first, id=TaskId("late"), slot=Slot(7)))
        _, events = world.store.apply([(late,)], Version(world.store.version + 1))
        for event in events:
            planner.dirty(event, plan.memory)
        while plan.again and not plan.groups:
            plan = planner.plan(world.store, plan.again, plan.memory, world.now, CountingIds("x"))
    ((removed,),) = plan.groups
    assert isinstance(removed, Advance) and removed.desired is TaskState.REMOVE
