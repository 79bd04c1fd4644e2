"""The start order: what tasks wait for, and when they go on."""

from __future__ import annotations

from itertools import pairwise

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.ids import ServiceId
from swarm.model.objects import Task
from swarm.model.specs import (
    Dependency,
    Global,
    GlobalJob,
    Mode,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    Schedule,
    ServiceSpec,
    StartCondition,
    UpdateConfig,
)
from swarm.model.states import NodeState, RestartCondition, TaskState, UpdateState
from swarm.model.store.view import StoreView
from swarm.plan.progress import progress
from swarm.plan.progress.reports import ServiceProgress
from swarm.plan.slices import Slices
from swarm.plan.start_order.cycles import circle, circle_with, in_start_order
from swarm.plan.start_order.waits import LED_S, REPORT_S
from tests.examples import examples
from tests.plan.world import World, nothing_to_do, service_progress, spec

STARTED, HEALTHY, COMPLETED = StartCondition
ONCE = RestartPolicy(RestartCondition.NONE)


def after(name: str, *needed: Dependency | str, **fields: object) -> ServiceSpec:
    """A service that comes after others."""
    found = tuple(Dependency(one) if isinstance(one, str) else one for one in needed)
    return evolve(spec(name, **fields), after=found)  # type: ignore[arg-type]


def waits(world: World, name: str = "web") -> list[str]:
    """What its tasks wait for, which all are ready on their nodes."""
    found = [task for task in world.live(name) if task.waits_for]
    assert all(task.status.state is TaskState.READY and task.node_id for task in found)
    return [task.waits_for for task in found]


# --- conditions --------------------------------------------------------------------------------------------------------
def test_a_service_starts_once_the_other_one_runs() -> None:
    world = World("a b")
    world.create(after("web", "db"))
    world.run()
    assert waits(world) == ["db: there is no such service"]
    world.broken.add("1")
    world.create(spec("db"))
    world.run()
    assert waits(world) == ["db: 0 of 1 running"]
    world.broken.clear()
    world.pass_time(5)
    assert len(world.running()) == 1
    assert nothing_to_do(world) == []


@pytest.mark.parametrize(("healthy", "enough"), [(0, 3), (1, 1), (2, 2)])
def test_as_many_healthy_tasks_as_asked_for(healthy: int, enough: int) -> None:
    world = World("a b c")
    world.create(after("web", Dependency("db", HEALTHY, healthy)))
    world.run()
    world.create(spec("db", 3))
    world.settle()
    world.place()
    for running, id in enumerate([task.id for task in world.live("db")], 1):
        world.run_only(id)
        assert (waits(world) == []) is (running >= enough)
        if running < enough:
            assert waits(world) == [f"db: {running} of {enough} healthy"]


@pytest.mark.parametrize("mode", [ReplicatedJob(1, 2), GlobalJob()])
def test_a_migration_completes_first(mode: Mode) -> None:
    world = World("a b")
    world.lasting = True
    world.create(after("web", Dependency("migrate", COMPLETED)))
    world.create(spec("migrate", mode=mode))
    world.run()
    assert waits(world) == ["migrate: 0 of 2 completed"]
    world.lasting = False
    world.run()
    assert len(world.running()) == 1


@pytest.mark.parametrize("mode", [Replicated(2), Global(), ReplicatedJob(2, 2), GlobalJob()])
def test_a_run_that_failed_for_good_fails_those_that_wait_for_it(mode: Mode) -> None:
    world = World("a b")
    world.broken.add("bad")
    world.create(after("web", Dependency("migrate", COMPLETED), mode=mode, restart=ONCE))
    world.create(spec("migrate", version="bad", mode=ReplicatedJob(), restart=ONCE))
    world.run()
    found = {(task.status.state, task.status.error) for task in world.tasks()}
    text = "what it waits for will not come: migrate failed (exit code 1)"
    assert found == {(TaskState.FAILED, text)}


def test_the_next_run_of_a_migration_counts() -> None:
    world = World("a b")
    world.broken.add("bad")
    world.create(after("web", Dependency("migrate", COMPLETED)))
    world.create(spec("migrate", version="bad", mode=ReplicatedJob(), restart=ONCE))
    world.pass_time(60)
    assert not world.running()
    world.declare(spec("migrate", version="good", mode=ReplicatedJob(), restart=ONCE))
    world.pass_time(300)
    assert len(world.running()) == 1


def test_what_is_no_job_never_completes() -> None:
    world = World("a b")
    world.create(spec("db"))
    world.create(after("web", Dependency("db", COMPLETED)))
    world.run()
    assert waits(world) == ["db: it is no job, and never completes"]


def test_a_service_that_nobody_made_counts_if_it_is_not_required() -> None:
    world = World("a b")
    world.create(after("web", Dependency("db", is_required=False)))
    world.run()
    assert len(world.running()) == 1
    world.create(after("app", Dependency("web", is_required=False), Dependency("cache")))
    world.run()
    assert waits(world, "app") == ["cache: there is no such service"]


# --- at which moment ---------------------------------------------------------------------------------------------------
def test_the_condition_counts_at_each_start_and_touches_nothing_that_runs() -> None:
    world = World("a b")
    world.create(spec("db"))
    world.create(after("web", Dependency("db", HEALTHY), replicas=2))
    world.run()
    before = world.running()
    world.scale(0, "db")
    world.run()
    assert world.running() == before
    world.report(before[0].id, TaskState.FAILED)
    world.pass_time(10)
    assert waits(world) == ["db: 0 of 1 healthy"]
    assert world.running() == before[1:]
    world.new_leader()
    world.run()
    assert waits(world) == ["db: 0 of 1 healthy"]
    world.scale(1, "db")
    world.run()
    assert len(world.running()) == 2


def test_a_task_that_runs_on_a_silent_node_is_not_there() -> None:
    """After a power failure the records of machines that are still off say that their tasks run."""
    world = World("a b")
    world.create(spec("db"))
    world.run()
    (db,) = world.running("db")
    world.set_node(db.node_id, state=NodeState.DISCONNECTED)
    world.create(after("web", "db"))
    world.run()
    assert waits(world) == ["db: 0 of 1 running"]
    world.set_node(db.node_id, state=NodeState.READY)
    world.pass_time(REPORT_S)
    assert len(world.running()) == 1


def test_after_a_power_failure_old_records_count_for_nothing() -> None:
    """Each machine is back at another moment, and until then all tasks are said to run."""
    world = World("a b")
    world.create(after("db", mode=Global()))
    world.create(after("migrate", "db", mode=ReplicatedJob()))
    world.create(after("web", Dependency("migrate", COMPLETED)))
    world.run()
    assert len(world.running()) == 1
    world.pass_time(1000)
    world.silent.update(node.id for node in world.store.nodes())
    world.new_leader()
    (web,) = world.running()
    world.report(web.id, TaskState.FAILED)
    world.silent.discard(web.node_id)
    world.pass_time(LED_S - 1)
    assert waits(world) == ["db: 0 of 2 running"], "although the migration has completed long ago"
    for task in world.running("db"):
        world.report(task.id, TaskState.FAILED)
    world.pass_time(4)
    assert waits(world) == ["db: 0 of 2 running"]
    world.silent.clear()
    world.pass_time(5)
    assert len(world.running()) == 1


def test_a_leader_of_long_standing_trusts_what_it_knows() -> None:
    world = World("a b")
    world.create(spec("db"))
    world.run()
    world.new_leader()
    world.pass_time(1000)
    world.create(after("web", "db"))
    world.run()
    assert len(world.running()) == 1


def test_what_nobody_reports_as_ended_counts_in_the_end() -> None:
    world = World("a b")
    world.create(spec("db"))
    world.pass_time(1000)
    world.new_leader()
    world.create(after("web", "db"))
    world.pass_time(LED_S - 1)
    assert not world.running()
    world.pass_time(1)
    assert len(world.running()) == 1
    (db,) = world.running("db")
    world.set_node(db.node_id, state=NodeState.DISCONNECTED)
    world.pass_time(1)
    world.set_node(db.node_id, state=NodeState.READY)
    world.create(after("app", "db"))
    world.pass_time(REPORT_S - 1)
    assert not world.running("app")
    world.pass_time(1)
    assert len(world.running("app")) == 1


def test_an_update_waits_too() -> None:
    world = World("a b")
    world.create(spec("db"))
    world.create(after("web", "db", replicas=2, update=UpdateConfig(monitor_s=1)))
    world.run()
    world.scale(0, "db")
    world.run()
    world.declare(after("web", "db", replicas=2, version="2", update=UpdateConfig(monitor_s=1)))
    world.pass_time(100)
    assert waits(world) == ["db: 0 of 1 running"]
    assert len(world.running()) == 1, "the next step waits for this one"
    world.scale(1, "db")
    world.pass_time(100)
    assert world.programs() == ["2", "2"]
    assert world.update_state() is UpdateState.COMPLETED


def test_a_service_follows_the_update_of_another_one_once() -> None:
    world = World("a b")
    world.create(spec("db"))
    world.create(after("web", Dependency("db", is_followed=True), replicas=2, update=UpdateConfig(monitor_s=0)))
    world.run()
    before = {task.id for task in world.running()}
    world.declare(spec("db", version="2", update=UpdateConfig(monitor_s=1)))
    world.pass_time(60)
    assert len(world.running()) == 2
    assert before.isdisjoint(task.id for task in world.running())
    assert world.service().revision == 2
    world.new_leader()
    world.pass_time(60)
    assert world.service().revision == 2


def test_what_a_completed_migration_comes_after_may_be_made_anew() -> None:
    world = World("a b")
    world.create(spec("db"))
    world.create(after("migrate", "db", mode=ReplicatedJob()))
    world.create(after("web", Dependency("migrate", COMPLETED)))
    world.pass_time(60)
    (task,) = world.running()
    world.remove("db")
    world.run()
    world.report(task.id, TaskState.FAILED)
    world.pass_time(60)
    assert waits(world) == ["db: there is no such service"]
    world.create(spec("db"))
    world.pass_time(60)
    assert waits(world) == [] and len(world.running()) == 1


def test_what_a_service_and_its_migration_both_come_after_is_named_once() -> None:
    world = World("a b")
    world.create(spec("db"))
    world.create(after("migrate", "db", mode=ReplicatedJob()))
    world.pass_time(60)
    world.remove("db")
    world.create(after("web", "db", Dependency("migrate", COMPLETED)))
    world.pass_time(60)
    assert waits(world) == ["db: there is no such service"]


def test_a_task_of_an_earlier_revision_hears_of_what_it_waits_for() -> None:
    world = World("a b")
    world.create(after("web", "db", replicas=2))
    world.run()
    world.declare(after("web", "cache", replicas=2, version="2"))
    world.run()
    assert waits(world) == ["cache: there is no such service", "db: there is no such service"]
    world.create(spec("db"))
    world.run()
    assert world.programs() == ["1"]


def test_a_job_with_a_schedule_runs_in_time_only_whatever_it_follows() -> None:
    world = World("a b")
    world.create(spec("db"))
    nightly = after("backup", Dependency("db", is_followed=True), mode=ReplicatedJob())
    world.create(evolve(nightly, schedule=Schedule("0 3 1 1 *")))
    world.run()
    world.declare(spec("db", version="2"))
    world.pass_time(60)
    assert world.update_state("db") is UpdateState.COMPLETED and not world.tasks("backup")


# --- circles -----------------------------------------------------------------------------------------------------------
def test_services_that_wait_for_each_other_make_no_progress_and_jobs_that_have_completed_keep_nobody_back() -> None:
    """A circle is refused, but two commands at a time may close one."""
    world = World("a b")
    world.create(after("web", "app"))
    world.create(after("app", "web"))
    world.run()
    assert facts(world).hopeless == "web.1 is waiting for app: 0 of 1 running, which makes no progress"
    for name, other in (("one", "two"), ("two", "one")):
        world.create(spec(name, mode=ReplicatedJob()))
        world.run()
        job = world.service(name)
        world.write(evolve(job, spec=evolve(job.spec, after=(Dependency(other, COMPLETED),))))
    world.create(after("last", Dependency("one", COMPLETED)))
    world.run()
    assert len(world.running("last")) == 1


def test_a_circle_is_found_with_all_its_names() -> None:
    world = World()
    world.create(after("web", "App"))
    world.create(after("app", "db"))
    assert circle_with(world.store, after("db", "cache")) == []
    assert circle_with(world.store, after("db", "Web")) == ["db", "Web", "App", "db"]
    assert circle_with(world.store, after("db", "db")) == ["db", "db"]


NAMES = "abcdef"
GRAPHS = st.dictionaries(st.sampled_from(NAMES), st.sets(st.sampled_from(NAMES)), min_size=1)


@settings(max_examples=examples(200), deadline=None)
@given(GRAPHS)
def test_a_circle_is_one_and_without_one_there_is_an_order(needs: dict[str, set[str]]) -> None:
    found = circle(needs, lambda name: sorted(needs.get(name, ())))
    reached = {name: set(needed) for name, needed in needs.items()}
    for _ in NAMES:
        for needed in reached.values():
            needed |= {one for other in tuple(needed) for one in reached.get(other, ())}
    assert bool(found) is any(name in needed for name, needed in reached.items())
    assert all(later in needs[one] for one, later in pairwise(found))
    assert found[:1] == found[-1:]
    groups = in_start_order(needs)
    assert sorted(name for group in groups for name in group) == sorted(needs)
    if not found:
        started: set[str] = set()
        for group in groups:
            assert all(needs[name] & needs.keys() <= started for name in group)
            started |= set(group)


# --- those who wait for it ---------------------------------------------------------------------------------------------
def test_waiting_may_help_while_what_is_waited_for_makes_progress() -> None:
    world = World("a b")
    world.create(after("web", Dependency("db", HEALTHY)))
    world.run()
    assert "web.1 is waiting for db: there is no such service" in facts(world).hopeless
    world.full.update("ab")
    world.create(spec("db"))
    world.settle()
    assert not facts(world).hopeless
    assert facts(world).blocked == ("waiting for db: 0 of 1 healthy",)
    world.full.clear()
    world.broken.add("1")
    world.pass_time(300)
    assert "web.1 is waiting for db: 0 of 1 healthy" in facts(world).hopeless
    world.broken.clear()
    world.pass_time(300)
    assert facts(world).converged


def test_each_service_is_looked_at_once_however_many_ways_lead_to_it(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World("a")
    world.full.add("a")
    names = [f"s{number}" for number in range(8)]
    for number, name in enumerate(names):
        world.create(after(name, *names[:number]))
    world.create(after("web", *names))
    world.full.clear()
    world.settle()
    world.place()
    for task in [*world.store.tasks()]:
        world.report(task.id, TaskState.READY)
    looked_at: list[str] = []
    tasks_in_slices = progress.tasks_in_slices

    def counted(view: StoreView, id: ServiceId) -> Slices[list[Task]]:
        looked_at.append(id)
        return tasks_in_slices(view, id)

    monkeypatch.setattr(progress, "tasks_in_slices", counted)
    assert not facts(world).hopeless
    assert len(looked_at) == len(set(looked_at)) == len(names) + 1


def facts(world: World) -> ServiceProgress:
    return service_progress(world.store, world.service().id, world.now)


@pytest.mark.parametrize("mine", [True, False])
def test_a_lost_node_with_a_global_service_keeps_nobody_back(mine: bool) -> None:
    """Its task is not replaced elsewhere."""
    world = World("a b c")
    world.create(after("agent", mode=Global()))
    world.create(after("web", Dependency("agent", HEALTHY)))
    world.pass_time(60)
    (web,) = world.running()
    world.set_node(web.node_id if mine else next(id for id in "abc" if id != web.node_id), state=NodeState.DOWN)
    world.declare(after("web", Dependency("agent", HEALTHY), version="2"))
    world.pass_time(600)
    (new,) = world.running()
    assert new.id != web.id and world.store.spec_of(new) == world.service().spec


def test_new_leader_releases_tasks_that_wait_for_a_dependency_of_an_earlier_revision() -> None:
    world = World("a")
    world.create(after("web", "db"))
    world.run()
    world.declare(spec("web"))
    world.run()
    assert waits(world)
    world.new_leader()
    world.create(spec("db"))
    world.pass_time(LED_S + REPORT_S)
    assert world.running("web")
