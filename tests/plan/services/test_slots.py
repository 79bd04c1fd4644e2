"""Tests for the scale-down order, plan keys, restart decisions, and planning in slices."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Create
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.specs import ProcessSpec, RestartPolicy
from swarm.model.states import Availability, RestartCondition, TaskOrigin, TaskState
from swarm.plan.services.keys import (
    ALL_SERVICES_KEY,
    FULL_RESCAN_SLOT,
    PlanKey,
    make_node_key,
    make_slot_key,
    parse_plan_key,
)
from swarm.plan.services.orchestrator import SLOT_CHANGES_PER_PLAN_MAX
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.plan.services.restart import compute_old_task_timeout_s, compute_restart_count, evaluate_restart
from swarm.plan.services.slots import SLOTS_RANKED_PER_TURN_MAX, RemovalCandidate, choose_slots_to_remove
from swarm.plan.slices import run_to_completion
from tests.plan.world import CountingIds, World, spec


# --- scale-down ----------------------------------------------------------------------------------------------------
def parse_candidates(text: str) -> list[RemovalCandidate]:
    """Parse a list of slots. In `1a 2b- 3`, slot 1 runs on a, slot 2 is on b but is not running, and slot 3 has no node."""
    found = []
    for word in text.split():
        number = word.rstrip("abc-")
        node = word[len(number) :].rstrip("-")
        found.append(
            RemovalCandidate(int(number), NodeId(node), runs=bool(node) and "-" not in word, steady=bool(node))
        )
    return found


def list_removed_slots(candidates: list[RemovalCandidate], wanted: int) -> list[int]:
    return list(map(int, run_to_completion(choose_slots_to_remove(candidates, len(candidates) - wanted))))


@pytest.mark.parametrize(
    ("slots", "wanted", "removed"),
    [
        ("1a 2b 3b 4c 5c 6c 7", 6, [7]),  # the unplaced one
        ("1a 2b 3b 4c 5c 6c", 4, [6, 5]),  # two from the crowded node, higher slots first
        # Slot 3 is the first running slot on b, so slot 2 ranks second there. The highest number goes next.
        ("1a 2b- 4c 3b", 2, [2, 4]),
        ("1a 2a 3a", 0, [3, 2, 1]),
        ("1a- 2a 3a", 1, [1, 3]),
        ("1a 2b 3c", 3, []),
    ],
)
def test_scale_down_removal_order(slots: str, wanted: int, removed: list[int]) -> None:
    assert list_removed_slots(parse_candidates(slots), wanted) == removed


@given(
    st.lists(st.tuples(st.sampled_from(["a", "b", "c", ""]), st.booleans(), st.booleans()), max_size=30),
    st.data(),
)
def test_removal_order_ignores_input_order_and_intermediate_scale_downs(
    rows: list[tuple[str, bool, bool]], data: st.DataObject
) -> None:
    all_ = [
        RemovalCandidate(n, NodeId(node), runs, steady and bool(node)) for n, (node, runs, steady) in enumerate(rows, 1)
    ]
    wanted = data.draw(st.integers(0, len(all_)))
    between = data.draw(st.integers(wanted, len(all_)))
    removed = list_removed_slots(all_, wanted)
    first = list_removed_slots(data.draw(st.permutations(all_)), between)
    rest = list_removed_slots([it for it in all_ if it.number not in first], wanted)
    assert first + rest == removed


# --- keys ----------------------------------------------------------------------------------------------------------
def test_plan_keys_round_trip() -> None:
    service = ServiceId("s")
    assert parse_plan_key("s") == PlanKey(service=service)
    assert parse_plan_key(make_slot_key(service, 7)) == PlanKey(service=service, slot="7")
    assert parse_plan_key(make_slot_key(service, FULL_RESCAN_SLOT)) == PlanKey(service=service, slot="all")
    assert parse_plan_key(make_node_key(NodeId("n"))) == PlanKey(node=NodeId("n"))
    assert parse_plan_key(ALL_SERVICES_KEY) == PlanKey(everything=True)


# --- verdicts ------------------------------------------------------------------------------------------------------
def make_finished_task(
    state: TaskState = TaskState.FAILED, *, revision: int = 1, restarts: int = 0, at: float = 100.0, made: float = 0.0
) -> Task:
    return Task(
        TaskId(f"t{made}"),
        ServiceId("s"),
        RevisionNumber(revision),
        Slot(1),
        status=TaskStatus(state, applied_at=Instant(at)),
        created_at=Instant(made),
        origin=TaskOrigin.RESTART if restarts else TaskOrigin.CREATED,
        restarts=restarts,
    )


@pytest.mark.parametrize(
    ("policy", "task", "job", "restart"),
    [
        (RestartPolicy(), make_finished_task(), False, True),
        (RestartPolicy(), make_finished_task(TaskState.COMPLETE), False, True),
        (RestartPolicy(), make_finished_task(TaskState.COMPLETE), True, False),
        (RestartPolicy(RestartCondition.ON_FAILURE), make_finished_task(TaskState.COMPLETE), False, False),
        (RestartPolicy(RestartCondition.ON_FAILURE), make_finished_task(TaskState.REJECTED), False, True),
        (RestartPolicy(RestartCondition.NONE), make_finished_task(TaskState.SHUTDOWN), False, False),
        (RestartPolicy(max_attempts=2), make_finished_task(restarts=1), False, True),
        (RestartPolicy(max_attempts=2), make_finished_task(restarts=2), False, False),
        (RestartPolicy(max_attempts=2), make_finished_task(restarts=9, revision=3), False, True),
    ],
)
def test_restart_decision_follows_the_policy(policy: RestartPolicy, task: Task, job: bool, restart: bool) -> None:
    assert evaluate_restart(task, policy, [task], RevisionNumber(1), is_job_task=job).restart is restart


def test_window_counts_only_restarts_within_it_and_before_the_exit() -> None:
    policy = RestartPolicy(max_attempts=2, window_s=50)
    last = make_finished_task(restarts=3, made=90, at=100)
    history = [
        make_finished_task(restarts=1, made=50),
        make_finished_task(restarts=2, made=51),
        last,
        make_finished_task(restarts=4, made=100),
    ]
    assert not evaluate_restart(last, policy, history, RevisionNumber(1)).restart  # 51 and 90
    assert evaluate_restart(
        last, policy, [history[0], last, history[3]], RevisionNumber(1)
    ).restart  # 90 alone: 50 and 100 are not within


def test_restart_count_resets_on_new_revision_or_on_stable_run_if_unlimited() -> None:
    policy, limited = RestartPolicy(), RestartPolicy(max_attempts=5)
    assert compute_restart_count(make_finished_task(restarts=2), RevisionNumber(1), policy) == 3
    assert compute_restart_count(make_finished_task(restarts=2), RevisionNumber(2), policy) == 1
    task = make_finished_task(restarts=2)
    steady = evolve(task, status=evolve(task.status, running_at=Instant(1.0)))
    assert compute_restart_count(steady, RevisionNumber(1), policy) == 1
    assert compute_restart_count(steady, RevisionNumber(1), limited) == 3


def test_long_grace_period_extends_the_old_task_timeout() -> None:
    declared = spec()
    slow = evolve(declared, task=evolve(declared.task, runtime=ProcessSpec(("x",), stop_grace_s=120.0)))
    assert (
        compute_old_task_timeout_s(declared),
        compute_old_task_timeout_s(slow),
        compute_old_task_timeout_s(None),
    ) == (60, 150, 60)


# --- slices --------------------------------------------------------------------------------------------------------
def test_large_service_is_created_in_slices() -> None:
    world = World("a")
    world.create(spec(replicas=3 * SLOT_CHANGES_PER_PLAN_MAX + 7))
    planner = ReplicatedPlanner()
    memory, keys = planner.start(world.store)
    pending, sizes = list(keys), []
    while pending:
        plan = planner.plan(world.store, pending, memory, world.now, CountingIds(f"p{len(sizes)}-"))
        memory, pending = plan.memory, list(plan.again)
        sizes.append(sum(isinstance(change, Create) for group in plan.groups for change in group))
        if plan.groups:
            world.rehearsal.commit(plan.groups)
    assert max(sizes) <= SLOT_CHANGES_PER_PLAN_MAX and sum(sizes) == 3 * SLOT_CHANGES_PER_PLAN_MAX + 7
    assert sorted(world.by_slot()) == list(range(1, 3 * SLOT_CHANGES_PER_PLAN_MAX + 8))


@pytest.mark.parametrize("disturbance", ["leader", "scale", "touch", "fail", "remove", "drain"])
@pytest.mark.parametrize("calls", [1, 2, 3])
def test_service_converges_when_disturbed_during_creation(disturbance: str, calls: int) -> None:
    world = World("a b")
    world.create(spec(replicas=2 * SLOT_CHANGES_PER_PLAN_MAX, restart=RestartPolicy(delay_s=1)))
    for _ in range(calls):
        world.rehearsal.plan_once()
    wanted = 2 * SLOT_CHANGES_PER_PLAN_MAX
    match disturbance:
        case "leader":
            world.new_leader()
        case "scale":
            wanted = SLOT_CHANGES_PER_PLAN_MAX // 2
            world.scale(wanted)
        case "touch":
            world.touch()
        case "fail" if world.tasks():
            world.place()
            world.report(world.tasks()[0].id, TaskState.FAILED)
        case "remove":
            wanted = 0
            world.remove()
        case "drain":
            world.place()
            world.set_node("a", availability=Availability.DRAIN)
    world.pass_time(5)
    assert len([task for task in world.store.tasks() if task.is_live]) == wanted
    assert {task.status.state for task in world.store.tasks() if task.is_live} <= {TaskState.RUNNING}


def test_a_large_scale_down_is_done_in_slices() -> None:
    world = World("a b")
    world.create(spec(replicas=3 * SLOT_CHANGES_PER_PLAN_MAX))
    world.run()
    world.scale(SLOT_CHANGES_PER_PLAN_MAX)
    for _ in range(2):
        world.rehearsal.plan_once()
    world.new_leader()
    world.run()
    assert len(world.tasks()) == SLOT_CHANGES_PER_PLAN_MAX


def test_very_many_slots_are_ranked_in_slices_with_the_same_result() -> None:
    many = [
        RemovalCandidate(number, NodeId(f"n{number % 2}"), True, True)
        for number in range(1, SLOTS_RANKED_PER_TURN_MAX + 1)
    ]
    assert len([*choose_slots_to_remove(many, 2)]) == 3
    assert run_to_completion(choose_slots_to_remove(many, 2)) == [
        str(SLOTS_RANKED_PER_TURN_MAX),
        str(SLOTS_RANKED_PER_TURN_MAX - 1),
    ]
