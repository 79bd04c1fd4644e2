"""Tests long dependency chains: there is no recursion, the work is linear in their length, and caching never changes a
decision.
"""

from __future__ import annotations

import sys

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.rules.dependencies import sort_by_start_order
from swarm.model.specs import Dependency, Replicated, ReplicatedJob, ServiceMode, StartCondition
from swarm.model.states import NodeState, TaskState
from swarm.plan.start_order.planner import StartOrderPlanner
from swarm.plan.start_order.waits import UNMET_DEPENDENCIES_LISTED_MAX, DependencyChecker
from tests.examples import examples
from tests.plan.start_order.test_order import COMPLETED, STARTED, list_wait_reasons, spec_with_dependencies
from tests.plan.world import World, list_remaining_changes, service_progress, spec


def run_chain(length: int, condition: StartCondition) -> World:
    """Create `s1` to `sN`, each depending on its predecessor, then `s0`, and run them in order."""
    world = World("a")
    mode: ServiceMode = ReplicatedJob() if condition is COMPLETED else Replicated(1)
    for number in range(1, length + 1):
        world.create(spec_with_dependencies(f"s{number}", Dependency(f"s{number - 1}", condition), mode=mode))
    world.run()
    world.create(spec_with_dependencies("s0", "db", mode=mode))
    world.create(spec("db"))
    world.settle()
    world.place()
    world.run_only(world.live("db")[0].id)
    for number in range(length + 1):
        (task,) = world.live(f"s{number}")
        if number == 0:
            world.report(task.id, TaskState.READY)
            world.settle()
        assert not world.task(task.id).waits_for
        world.report(task.id, TaskState.COMPLETE if condition is COMPLETED else TaskState.RUNNING)
        world.settle()
    return world


@pytest.mark.parametrize("condition", [STARTED, COMPLETED])
def test_checks_grow_linearly_with_the_chain(condition: StartCondition, monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[Dependency] = []
    check = DependencyChecker._check_dependency

    def count(self: DependencyChecker, needed: Dependency, has_passed_jobs: bool) -> object:
        checked.append(needed)
        return check(self, needed, has_passed_jobs)

    monkeypatch.setattr(DependencyChecker, "_check_dependency", count)
    run_chain(10, condition)
    short = len(checked)
    checked.clear()
    run_chain(100, condition)
    assert len(checked) <= 11 * short


def test_chain_of_300_jobs_completes_and_still_depends_on_its_root() -> None:
    world = run_chain(300, COMPLETED)
    world.create(spec_with_dependencies("web", Dependency("s300", COMPLETED), "cache"))
    world.run()
    assert list_wait_reasons(world) == ["cache: there is no such service"]
    world.remove("db")
    world.run()
    assert list_wait_reasons(world) == ["db: there is no such service; cache: there is no such service"]
    world.new_leader()
    world.create(spec("db"))
    world.create(spec("cache"))
    world.run()
    assert len(world.running()) == 1


def test_start_order_of_a_chain_deeper_than_the_stack() -> None:
    length = 5 * sys.getrecursionlimit()
    needs = {f"s{number}": [f"s{number - 1}"] for number in reversed(range(length))}
    assert sort_by_start_order(needs) == [[f"s{number}"] for number in range(length)]


def test_progress_of_a_chain_deeper_than_the_stack() -> None:
    world, length = World("a"), sys.getrecursionlimit()
    for number in range(1, length + 1):
        world.create(spec_with_dependencies(f"s{number}", f"s{number - 1}"))
    world.run()
    assert "is not making progress" in service_progress(world.store, world.service(f"s{length}").id, world.now).hopeless


def test_task_lists_a_limited_number_of_reasons() -> None:
    world = World("a")
    world.create(spec_with_dependencies("web", *(f"s{number}" for number in range(100))))
    world.run()
    (text,) = list_wait_reasons(world)
    assert text.count(";") == UNMET_DEPENDENCIES_LISTED_MAX and text.endswith("; and more")


JOBS = ("j0", "j1", "j2", "j3")
NEEDS = st.lists(st.sampled_from([Dependency("db"), *(Dependency(job, COMPLETED) for job in JOBS)]), unique=True)
EVENTS = st.tuples(st.sampled_from(["toggle", "rerun", "node", "time"]), st.sampled_from(["db", *JOBS]), NEEDS)


@settings(max_examples=examples(100), deadline=None)
@given(st.lists(EVENTS, max_size=12))
def test_cached_planner_agrees_with_a_fresh_one(events: list[tuple[str, str, list[Dependency]]]) -> None:
    world = World("a b")
    world.create(spec("db"))
    for job, needed in zip(JOBS, [Dependency("db"), *(Dependency(job, COMPLETED) for job in JOBS)], strict=False):
        world.create(spec_with_dependencies(job, needed, mode=ReplicatedJob()))
    world.create(
        spec_with_dependencies("web", Dependency("j3", COMPLETED), "never")
    )  # always waits, so the cache is kept
    world.pass_time(60)
    for number, (event, name, needs) in enumerate(events):
        exists = world.store.get_service_by_name(name) is not None
        changed = (
            spec(name)
            if name == "db"
            else spec_with_dependencies(name, *needs, mode=ReplicatedJob(), version=f"v{number}")
        )
        if event == "toggle" and exists:
            world.remove(name)
        elif event in ("toggle", "rerun"):
            (world.declare if exists else world.create)(changed)
        elif event == "node":
            for node in list(world.store.nodes()):
                is_ready = node.status.state is NodeState.READY
                world.set_node(node.id, state=NodeState.DISCONNECTED if is_ready else NodeState.READY)
        world.pass_time(60 if event == "time" else 0)
        assert list_remaining_changes(world, [StartOrderPlanner(is_new_leader=False)]) == []
