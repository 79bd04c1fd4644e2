"""Long dependency chains: no recursion, work in proportion to their length, and a cache that never changes a decision."""

from __future__ import annotations

import sys

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.specs import Dependency, Mode, Replicated, ReplicatedJob, StartCondition
from swarm.model.states import NodeState, TaskState
from swarm.plan.start_order.cycles import in_start_order
from swarm.plan.start_order.planner import OrderPlanner
from swarm.plan.start_order.waits import REASONS_MAX, Conditions
from tests.examples import examples
from tests.plan.start_order.test_order import COMPLETED, STARTED, after, waits
from tests.plan.world import World, nothing_to_do, service_progress, spec


def run_chain(length: int, condition: StartCondition) -> World:
    """Create `s1` to `sN`, each after its predecessor, then `s0`, and run them one after the other."""
    world = World("a")
    mode: Mode = ReplicatedJob() if condition is COMPLETED else Replicated(1)
    for number in range(1, length + 1):
        world.create(after(f"s{number}", Dependency(f"s{number - 1}", condition), mode=mode))
    world.run()
    world.create(after("s0", "db", mode=mode))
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
    check = Conditions._check

    def count(self: Conditions, needed: Dependency) -> object:
        checked.append(needed)
        return check(self, needed)

    monkeypatch.setattr(Conditions, "_check", count)
    run_chain(10, condition)
    short = len(checked)
    checked.clear()
    run_chain(100, condition)
    assert len(checked) <= 11 * short


def test_chain_of_300_jobs_completes_and_still_depends_on_its_root() -> None:
    world = run_chain(300, COMPLETED)
    world.create(after("web", Dependency("s300", COMPLETED), "cache"))
    world.run()
    assert waits(world) == ["cache: there is no such service"]
    world.remove("db")
    world.run()
    assert waits(world) == ["db: there is no such service; cache: there is no such service"]
    world.new_leader()
    world.create(spec("db"))
    world.create(spec("cache"))
    world.run()
    assert len(world.running()) == 1


def test_start_order_of_a_chain_deeper_than_the_stack() -> None:
    length = 5 * sys.getrecursionlimit()
    needs = {f"s{number}": [f"s{number - 1}"] for number in reversed(range(length))}
    assert in_start_order(needs) == [[f"s{number}"] for number in range(length)]


def test_progress_of_a_chain_deeper_than_the_stack() -> None:
    world, length = World("a"), sys.getrecursionlimit()
    for number in range(1, length + 1):
        world.create(after(f"s{number}", f"s{number - 1}"))
    world.run()
    assert "makes no progress" in service_progress(world.store, world.service(f"s{length}").id, world.now).hopeless


def test_task_lists_a_limited_number_of_reasons() -> None:
    world = World("a")
    world.create(after("web", *(f"s{number}" for number in range(100))))
    world.run()
    (text,) = waits(world)
    assert text.count(";") == REASONS_MAX and text.endswith("; and more")


JOBS = ("j0", "j1", "j2", "j3")
NEEDS = st.lists(st.sampled_from([Dependency("db"), *(Dependency(job, COMPLETED) for job in JOBS)]), unique=True)
EVENTS = st.tuples(st.sampled_from(["toggle", "rerun", "node", "time"]), st.sampled_from(["db", *JOBS]), NEEDS)


@settings(max_examples=examples(100), deadline=None)
@given(st.lists(EVENTS, max_size=12))
def test_cached_planner_agrees_with_a_fresh_one(events: list[tuple[str, str, list[Dependency]]]) -> None:
    world = World("a b")
    world.create(spec("db"))
    for job, needed in zip(JOBS, [Dependency("db"), *(Dependency(job, COMPLETED) for job in JOBS)], strict=False):
        world.create(after(job, needed, mode=ReplicatedJob()))
    world.create(after("web", Dependency("j3", COMPLETED), "never"))  # always waits, so the cache is kept
    world.pass_time(60)
    for number, (event, name, needs) in enumerate(events):
        exists = world.store.service_named(name) is not None
        changed = spec(name) if name == "db" else after(name, *needs, mode=ReplicatedJob(), version=f"v{number}")
        if event == "toggle" and exists:
            world.remove(name)
        elif event in ("toggle", "rerun"):
            (world.declare if exists else world.create)(changed)
        elif event == "node":
            for node in list(world.store.nodes()):
                is_ready = node.status.state is NodeState.READY
                world.set_node(node.id, state=NodeState.DISCONNECTED if is_ready else NodeState.READY)
        world.pass_time(60 if event == "time" else 0)
        assert nothing_to_do(world, [OrderPlanner(is_new_leader=False)]) == []
