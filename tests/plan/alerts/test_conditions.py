"""Tests which situations fire and resolve alerts, with the real planners acting on the cluster."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.health import FailedProbe, describe_failure
from swarm.model.ids import Instant, NodeId, RaftId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ManagerStatus, Node, Service, Task, TaskStatus
from swarm.model.one_off import OneOff
from swarm.model.specs import CronSchedule, DiskSpace, Global, ReplicatedJob, RestartPolicy
from swarm.model.stacks import Release, ReleaseKind, ReleasePhase, ReleaseResult, Stack
from swarm.model.states import Availability, NodeState, RestartCondition, TaskState
from swarm.model.store.store import Store
from swarm.plan.alerts import planner
from swarm.plan.alerts.planner import AlertsMemory, AlertsPlanner
from swarm.plan.cluster_events import build_events, reconstruct_events
from swarm.plan.conditions.catalog import evaluate_alert
from swarm.plan.conditions.disks import describe_low_disk, select_low_disks
from swarm.plan.conditions.rules import Healthy, Problem
from swarm.plan.conditions.services import SERVICE_STARTUP_GRACE_S
from swarm.plan.conditions.volumes import FIRST_COPY_GRACE_S
from swarm.plan.cron.history import SCHEDULE_STOPPED_SKIP_REASON
from swarm.plan.stacks import history
from tests.plan.volumes.replication_world import make_replicating_world
from tests.plan.world import CountingIds, World, planners, spec

HOUR = 3600.0
GIB = 1 << 30
ONCE = RestartPolicy(RestartCondition.NONE)


def make_world(nodes: str = "a b") -> World:
    return World(nodes, all=[*planners(), AlertsPlanner()])


def list_alerts(world: World) -> list[str]:
    """Return all stored alerts as `KIND NAME`, followed by `resolved` where that applies."""
    return [f"{alert.kind} {alert.name}{'' if alert.is_firing else ' resolved'}" for alert in world.store.alerts.all()]


def get_last_text(world: World) -> str:
    return list(world.store.alerts.all())[-1].text


def get_node(world: World, name: str) -> Node:
    node = world.store.node(NodeId(name))
    assert node is not None
    return node


def describe_node(world: World, name: str, **fields: Any) -> None:
    node = get_node(world, name)
    world.commit(Update(evolve(node, description=evolve(node.description, **fields))))


def test_node_alert_ignores_short_outages_and_outlasts_short_recoveries() -> None:
    world = make_world()
    for state, seconds, expected in (
        (NodeState.DOWN, 10, []),
        (NodeState.READY, 1, []),
        (NodeState.DOWN, 10, []),
        (NodeState.DOWN, 11, ["node-down a"]),
        (NodeState.READY, 50, ["node-down a"]),
        (NodeState.DISCONNECTED, 100, ["node-down a"]),
        (NodeState.READY, 50, ["node-down a"]),
        (NodeState.READY, 11, ["node-down a resolved"]),
        (NodeState.DOWN, 10, ["node-down a resolved"]),
    ):
        world.set_node("a", state=state)
        world.pass_time(seconds)
        assert list_alerts(world) == expected, (state, seconds)


@pytest.mark.parametrize("is_marked", [True, False])
def test_planned_reboot_alerts_only_if_the_node_stays_away(is_marked: bool) -> None:
    world = make_world()
    for name in "ab":
        if is_marked:
            world.label_node(name, **{"swarm.reboot": f"{world.now:.0f}.active.pause"})
        else:
            describe_node(world, name, is_shutting_down=True)
        world.set_node(name, state=NodeState.DOWN)
    world.pass_time(600)
    world.new_leader()
    world.pass_time(290)
    assert list_alerts(world) == []
    world.set_node("a", state=NodeState.READY)
    world.pass_time(20)
    assert list_alerts(world) == ["node-down b"]


def test_new_leader_keeps_firing_alerts_and_resolves_those_of_removed_objects() -> None:
    world = make_world()
    world.set_node("a", state=NodeState.DOWN)
    world.set_node("b", state=NodeState.DOWN)
    world.pass_time(20)
    world.remove_node("b")
    world.new_leader()
    world.pass_time(HOUR)
    assert list_alerts(world) == ["node-down a", "node-down b resolved"]


def pass_time_with_flapping_leader(world: World, seconds: int) -> None:
    """Advance the clock, and elect a new leader more often than any grace period lasts."""
    for _ in range(seconds // 12):
        world.new_leader()
        world.pass_time(12)


@pytest.mark.parametrize("mode", [None, Global()])
def test_flapping_leader_fires_and_resolves_alerts(mode: Global | None) -> None:
    world = make_world("a")
    world.create(spec(mode=mode))
    world.pass_time(HOUR)
    world.set_node("a", state=NodeState.DOWN)
    pass_time_with_flapping_leader(world, 12)
    assert list_alerts(world) == [], "the grace periods count from the loss of the node"
    pass_time_with_flapping_leader(world, 24)
    assert list_alerts(world) == ["node-down a", "service-down web"]
    world.set_node("a", state=NodeState.READY)
    pass_time_with_flapping_leader(world, 48)
    assert len(world.store.alerts.list_firing()) == 2
    pass_time_with_flapping_leader(world, 36)
    assert not world.store.alerts.list_firing()


def test_flapping_leader_reports_crash_loop_low_disk_and_node_that_it_never_marks_down() -> None:
    world = make_world()
    world.broken.add("1")
    world.create(spec())
    describe_node(world, "a", low_disks=(DiskSpace("/", GIB, 0),))
    world.set_node("b", state=NodeState.DISCONNECTED)
    pass_time_with_flapping_leader(world, 144)
    assert sorted(list_alerts(world)) == ["disk-low a", "node-down b", "service-down web"]


def test_new_leader_gives_an_old_problem_time_to_pass() -> None:
    world = make_world()
    world.set_node("a", state=NodeState.DISCONNECTED)
    world.rehearsal.now = Instant(world.now + HOUR)  # the whole cluster is stopped
    world.new_leader()
    world.pass_time(planner.TAKEOVER_DELAY_S - 1)
    world.set_node("a", state=NodeState.READY)
    world.pass_time(HOUR)
    assert list_alerts(world) == []


def test_former_leader_is_reported_as_soon_as_it_is_marked_down() -> None:
    world = make_world()
    for seconds, state in ((10, NodeState.DISCONNECTED), (20, NodeState.DOWN)):
        world.pass_time(seconds)
        assert list_alerts(world) == []
        world.set_node("a", state=state)
    world.run()
    assert list_alerts(world) == ["node-down a"]


def test_one_off_task_neither_raises_nor_resolves_an_alert() -> None:
    world = make_world()
    world.broken.add("bad")
    for name, version, state in (("good", "1", TaskState.FAILED), ("bad", "bad", TaskState.RUNNING)):
        id = world.create(spec(name, version=version))
        task = Task(TaskId(name), id, RevisionNumber(1), Slot(1), NodeId("a"), one_off=OneOff(NodeId("a")))
        world.store.load([evolve(task, status=TaskStatus(state))])
    world.pass_time(100)
    assert list_alerts(world) == ["service-down bad"]


def test_clock_set_back_does_not_postpone_an_alert() -> None:
    world = make_world()
    world.set_node("a", state=NodeState.DOWN)
    world.pass_time(5)
    world.rehearsal.now = Instant(world.now - HOUR)
    world.label_node("a", zone="1")
    world.pass_time(20)
    assert list_alerts(world) == ["node-down a"]


def test_routine_operations_raise_no_alert() -> None:
    world = make_world()
    world.finishing.add("once")
    world.create(spec("web"))
    world.create(spec("idle", 0))
    world.create(spec("job", mode=ReplicatedJob(), version="once"))
    world.create(spec("script", version="once", restart=ONCE))
    world.create(spec("agent", mode=Global()))
    for version in "2345":
        world.pass_time(40)
        world.declare(spec("web", version=version))
        world.pass_time(1)
        world.new_leader()
    world.pass_time(40)  # a crash during the monitor period would pause the update
    world.report(world.running()[0].id, TaskState.FAILED)
    world.pass_time(HOUR)
    world.scale(0)
    for name in "ab":
        world.set_node(name, availability=Availability.DRAIN)
    world.pass_time(HOUR)
    assert list_alerts(world) == []


def test_slow_first_start_gets_the_longer_grace_period() -> None:
    world = make_world("a")
    world.silent.add(NodeId("a"))
    world.create(spec())
    world.pass_time(SERVICE_STARTUP_GRACE_S - 1)
    assert list_alerts(world) == []
    world.pass_time(2)
    assert list_alerts(world) == ["service-down web"]


@pytest.mark.parametrize("uptime_s", [1, 20, 45])
def test_crash_loop_raises_one_alert(uptime_s: int) -> None:
    world = make_world()
    world.create(spec())
    for _ in range(20):
        world.pass_time(HOUR, until=lambda: bool(world.running()))
        world.pass_time(uptime_s)
        world.report(world.running()[0].id, TaskState.FAILED, error="exited with code 3")
    assert list_alerts(world) == ["service-down web"]
    assert get_last_text(world) == "service web has no running task: exited with code 3"
    world.pass_time(HOUR)
    assert list_alerts(world) == ["service-down web resolved"]


@pytest.mark.parametrize("mode", [None, Global()])
def test_service_on_a_lost_node_is_down_until_it_is_removed(mode: Global | None) -> None:
    world = make_world("a")
    world.create(spec(mode=mode))
    world.run()
    world.set_node("a", state=NodeState.DOWN)
    world.pass_time(61)
    assert list_alerts(world) == ["node-down a", "service-down web"]
    assert get_last_text(world) == "service web has no running task: node a is down"
    world.remove()
    world.run()
    assert list_alerts(world) == ["node-down a", "service-down web resolved"]


def test_mount_password_in_a_task_error_is_not_stored_in_the_alert() -> None:
    world = make_world()
    world.create(spec(restart=ONCE))
    world.run()
    error = "failed to mount //nas/data, data: username=anna,password=canary,vers=3.0: permission denied"
    world.report(world.running()[0].id, TaskState.FAILED, error=error)
    world.pass_time(61)
    assert get_last_text(world) == f"service web has no running task: {error.replace('canary', '***')}"


def test_probe_output_is_not_stored_in_the_alert() -> None:
    world = make_world()
    world.create(spec(restart=ONCE))
    world.run()
    probe = FailedProbe("password=canary")
    world.report(world.running()[0].id, TaskState.FAILED, error=describe_failure(probe), failed_probe=probe)
    world.pass_time(61)
    assert "health check failed" in get_last_text(world) and "canary" not in get_last_text(world)


def test_long_text_is_cut_between_words() -> None:
    assert planner.sanitize_alert_text("cannot read secret bank_key: timed out", 27) == "cannot read secret ..."
    assert planner.sanitize_alert_text("x" * 30, 10) == "xxxxxxx..."


def test_progress_of_starting_tasks_marks_nothing_dirty() -> None:
    world = make_world()
    world.create(spec())
    world.settle()
    (task,) = world.tasks()
    assigned = evolve(task, status=evolve(task.status, state=TaskState.ASSIGNED))
    assert not list(AlertsPlanner().dirty(Event(Kind.TASK, task, assigned), AlertsMemory()))


def test_healthy_service_is_evaluated_again_only_when_one_chosen_task_stops() -> None:
    world = make_world()
    world.create(spec(replicas=5))
    world.run()
    alerts, memory = AlertsPlanner(), AlertsMemory()
    key = f"service-down/{world.service().id}"
    alerts.plan(world.store, [key], memory, world.now, CountingIds())
    stops = [Event(Kind.TASK, task, evolve(task, desired=TaskState.SHUTDOWN)) for task in world.running()]
    assert [key for event in stops for key in alerts.dirty(event, memory)] == [key]
    world.remove()
    alerts.plan(world.store, [key], memory, world.now, CountingIds())
    assert not memory.running_task_ids


def test_job_that_fails_every_other_minute_raises_one_alert() -> None:
    world = make_world()
    world.lasting = True
    world.create(evolve(spec(mode=ReplicatedJob(), restart=ONCE), schedule=CronSchedule("* * * * *")))
    for state in (TaskState.FAILED, TaskState.COMPLETE) * 4:
        world.pass_time(HOUR, until=lambda: bool(world.running()))
        world.report(world.running()[0].id, state, exit_code=int(state is TaskState.FAILED))
    assert list_alerts(world) == ["run-failed web"]
    assert get_last_text(world).startswith("scheduled run 1 of job web failed")
    world.lasting = False
    world.pass_time(100)
    assert list_alerts(world) == ["run-failed web resolved"]


def test_hanging_run_makes_the_job_miss_runs_until_the_schedule_is_removed() -> None:
    world = make_world()
    world.lasting = True
    job = spec(mode=ReplicatedJob(), restart=ONCE)
    world.create(evolve(job, schedule=CronSchedule("0 * * * *")))
    world.pass_time(5 * HOUR)
    assert list_alerts(world) == ["run-missed web"]
    assert get_last_text(world) == "job web missed a scheduled run: the previous run was still in progress"
    world.declare(job)
    world.run()
    assert list_alerts(world) == ["run-missed web resolved"]


def test_manual_failures_and_paused_schedules_are_not_problems() -> None:
    runs = (JobRun(1, RunState.FAILED), JobRun(0, RunState.SKIPPED, Instant(1), note=SCHEDULE_STOPPED_SKIP_REASON))
    job = evolve(spec(mode=ReplicatedJob()), schedule=CronSchedule("0 * * * *"))
    paused = evolve(job, name="paused", schedule=CronSchedule("0 * * * *", is_paused=True))
    store = Store()
    store.load(
        [Service(ServiceId("a"), job, runs=runs), Service(ServiceId("b"), paused, runs=(JobRun(0, RunState.SKIPPED),))]
    )
    assert evaluate_alert(store, "run-failed", "a", Instant(2)) is None
    assert isinstance(evaluate_alert(store, "run-missed", "a", Instant(2)), Healthy)
    assert isinstance(evaluate_alert(store, "run-missed", "b", Instant(2)), Healthy)


def test_each_failed_release_is_reported_until_one_succeeds() -> None:
    world = make_world()
    world.commit(Create(Stack("shop")))
    first, both = ["release-failed shop"], ["release-failed shop resolved", "release-failed shop"]
    for release, expected in (
        (Release("shop", 1, result=ReleaseResult.SUPERSEDED), []),
        (Release("shop", 2, result=ReleaseResult.ROLLED_BACK, error="migrate failed"), first),
        (Release("shop", 3, ReleaseKind.OUTSIDE, result=ReleaseResult.SUCCEEDED), first),
        (Release("shop", 4), first),
        (Release("shop", 5, result=ReleaseResult.FAILED, error="web crashed"), both),
        (Release("shop", 6, ReleaseKind.ROLLBACK, result=ReleaseResult.SUCCEEDED), [both[0]] * 2),
        (Release("shop", 7, result=ReleaseResult.FAILED, error="web crashed"), [both[0], *both]),
    ):
        world.commit(Create(release))
        world.run()
        assert list_alerts(world) == expected, release
    assert get_last_text(world) == "release 7 of stack shop failed: web crashed"
    world.commit(Delete(Kind.STACK, "shop"))
    world.run()
    assert not world.store.alerts.list_firing()


def test_removing_a_stack_resolves_its_alert_even_if_the_stack_object_stays() -> None:
    world = make_world()
    world.create(evolve(spec(), labels={STACK_LABEL: "shop"}))  # like a volume, it keeps the stack's name claimed
    world.commit(Create(Stack("shop")), Create(Release("shop", 1, result=ReleaseResult.FAILED, error="web crashed")))
    world.run()
    world.commit(*history.delete_stack(world.store, "shop"))
    world.run()
    assert world.store.stacks.get("shop") is not None
    assert list_alerts(world) == ["release-failed shop resolved"]


@pytest.mark.parametrize(
    ("phase", "error", "expected"),
    [(ReleasePhase.ROLLOUT, "", []), (ReleasePhase.ROLLBACK, "web crashed", ["release-failed shop"])],
)
def test_canceling_a_release_neither_raises_nor_resolves_an_alert(
    phase: ReleasePhase, error: str, expected: list[str]
) -> None:
    world = make_world()
    world.commit(Create(Stack("shop", release=2)), Create(Release("shop", 1, result=ReleaseResult.SUCCEEDED)))
    world.commit(Create(Release("shop", 2, phase=phase, error=error)))
    world.run()
    cancellation = history.cancel_release(world.store, "shop", "the cluster was restored from a backup", world.now)
    assert cancellation
    world.commit(*cancellation)
    world.run()
    assert list_alerts(world) == expected


def test_copy_is_overdue_after_two_intervals_and_five_minutes() -> None:
    world, _, _ = make_replicating_world()
    world.keep()
    world.tell_copies()
    copied_at = world.volume().copies.kept[0].at
    overdue_at = Instant(copied_at + 2 * 300 + 300)
    plan = AlertsPlanner().plan(world.store, ["copy-overdue/data"], AlertsMemory(), world.now, CountingIds())
    assert (plan.groups, plan.wake) == ((), {"copy-overdue/data": overdue_at})
    problem = evaluate_alert(world.store, "copy-overdue", "data", overdue_at)
    assert isinstance(problem, Problem) and problem.text.startswith("the newest copy of volume data is 15")
    assert "copy-overdue/data" in AlertsPlanner().start(world.store)[1]
    assert isinstance(evaluate_alert(world.store, "copy-overdue", "removed", overdue_at), Healthy)


def test_volume_that_cannot_be_copied_is_a_problem() -> None:
    world, _, other = make_replicating_world()
    world.lose(other)
    world.pass_time(1)
    problem = evaluate_alert(world.store, "copy-overdue", "data", world.now)
    assert isinstance(problem, Problem) and problem.text.startswith("volume data has no copy: no other node")
    assert (problem.grace_s, problem.since) == (FIRST_COPY_GRACE_S, world.volume().created_at)


def test_low_disk_report_changes_only_when_a_threshold_is_crossed() -> None:
    reports: list[list[int]] = []
    report: tuple[DiskSpace, ...] = ()
    for free_gib in (11, 9, 3, 11, 13, 11):
        report = select_low_disks([DiskSpace("/", 100 * GIB, free_gib * GIB)], report)
        reports.append([disk.free_bytes // GIB for disk in report])
    assert reports == [[], [9], [9], [9], [], []]
    assert not select_low_disks([DiskSpace("/", 4000 * GIB, 50 * GIB), DiskSpace("/virtual", 0, 0)], ())
    (no_inodes,) = select_low_disks([DiskSpace("/", GIB, GIB, 1000, 10)], ())
    assert describe_low_disk(no_inodes) == "/ has 10 of 1,000 inodes free"


def test_low_disk_fires_and_resolves() -> None:
    world = make_world()
    describe_node(world, "a", low_disks=(DiskSpace("/var/lib/docker", GIB, 5 << 20),))
    world.pass_time(61)
    assert get_last_text(world) == "a disk of node a is full: /var/lib/docker has 5 MiB of 1 GiB free"
    describe_node(world, "a", low_disks=())
    world.pass_time(61)
    assert list_alerts(world) == ["disk-low a resolved"]


def test_no_alert_is_stored_until_the_last_older_manager_is_upgraded() -> None:
    world = make_world()
    world.commit(Update(evolve(get_node(world, "b"), manager=ManagerStatus(RaftId(1), "b:4242"))))
    describe_node(world, "b", version=Feature.ALERTS - 1)
    world.set_node("a", state=NodeState.DOWN)
    world.pass_time(HOUR)
    assert list_alerts(world) == []
    describe_node(world, "b", version=Feature.ALERTS)
    world.pass_time(planner.RECHECK_INTERVAL_S)
    assert list_alerts(world) == ["node-down a"]


def test_history_is_bounded_and_survives_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planner, "RESOLVED_ALERTS_MAX", 2)
    world = make_world()
    world.set_node("b", state=NodeState.DOWN)
    for state in (NodeState.DOWN, NodeState.READY) * 5 + (NodeState.DOWN,):
        world.set_node("a", state=state)
        world.pass_time(100)
    assert list_alerts(world) == ["node-down b", "node-down a resolved", "node-down a resolved", "node-down a"]
    restored = Store()
    restored.restore(world.store.dump(), world.store.version)
    assert restored.alerts.last_number == world.store.alerts.last_number == 12
    assert list(restored.alerts.list_firing()) == list(world.store.alerts.list_firing())


def test_transitions_are_events_that_can_be_reconstructed() -> None:
    world = make_world()
    changes: list[Event] = []
    world.checks.append(lambda world, event: changes.append(event))
    for state in (NodeState.DOWN, NodeState.READY):
        world.set_node("a", state=state)
        world.pass_time(100)
    events = [event for event in build_events(world.store, changes, world.now) if event.subject == "alert"]
    assert [(event.action, event.name, event.text) for event in events] == [
        ("node-down", "a", "node a is down"),
        ("resolve", "a", "node-down a: the node is ready again"),
    ]
    assert events[1].attributes == {"kind": "node-down", "node": "a"}
    reconstructed = [event for event in reconstruct_events(world.store, Instant(1)) if event.subject == "alert"]
    assert [(event.action, event.at) for event in reconstructed] == [(event.action, event.at) for event in events]
