"""Tests the progress report of a service: how far it has converged, and what it is waiting for."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.health import FailedProbe, ProbeStage
from swarm.model.ids import Instant, NodeId, ServiceId
from swarm.model.reports.progress import ServiceProgress
from swarm.model.specs import (
    ContainerSpec,
    Global,
    GlobalJob,
    HealthCheck,
    ProcessSpec,
    ReplicatedJob,
    RestartPolicy,
    UpdateConfig,
)
from swarm.model.states import Availability, FailureAction, NodeState, RestartCondition, TaskState
from swarm.plan.progress import progress
from swarm.plan.progress.drain import compute_drain_progress
from swarm.plan.progress.progress import compute_service_progress
from swarm.plan.slices import run_to_completion
from tests.plan.world import World, service_progress, spec


def get_progress(world: World, name: str = "web") -> ServiceProgress:
    return service_progress(world.store, world.service(name).id, world.now)


def test_service_converges_when_all_tasks_run() -> None:
    world = World("a b")
    world.create(spec(replicas=3))
    world.settle()
    assert (get_progress(world).running, get_progress(world).converged) == (0, False)
    world.run()
    found = get_progress(world)
    assert (found.mode, found.desired, found.running, found.converged, found.failed) == (
        "replicated",
        3,
        3,
        True,
        False,
    )
    assert found.text == "3 of 3 running"


def test_progress_reports_since_when_all_tasks_have_run() -> None:
    world = World("a b")
    world.create(spec(replicas=2))
    assert not get_progress(world).began_at
    world.pass_time(7)
    assert world.now - get_progress(world).began_at == 7
    world.scale(3)
    world.pass_time(2)
    assert world.now - get_progress(world).began_at == 2, "since the newest began"
    world.scale(1)
    world.run()
    assert world.now - get_progress(world).began_at == 9


def test_service_scaled_to_zero_is_reported_as_stopped() -> None:
    world = World("a")
    world.create(spec(replicas=2))
    world.run()
    world.scale(0)
    world.settle()
    assert (get_progress(world).converged, get_progress(world).text) == (False, "2 stopping")
    world.run()
    assert (get_progress(world).converged, get_progress(world).text) == (True, "stopped, none running")


@pytest.mark.parametrize("grace_s", [None, 600.0])
def test_wait_for_an_old_task_names_its_long_grace_period(grace_s: float | None) -> None:
    world, web = World("a"), spec(replicas=2)
    world.create(evolve(web, task=evolve(web.task, runtime=evolve(web.task.runtime, stop_grace_s=grace_s))))
    world.run()
    world.stubborn = {task.id for task in world.tasks()}
    world.scale(1)
    world.run()
    found = get_progress(world)
    assert not found.converged and any("grace period of 10m" in it for it in found.blocked) == bool(grace_s)


def test_scale_down_converges_only_when_the_surplus_has_stopped() -> None:
    world = World("a")
    world.create(spec(replicas=3))
    world.run()
    world.stubborn = {task.id for task in world.tasks()}
    world.scale(1)
    world.run()
    found = get_progress(world)
    assert (found.running, found.stopping, found.converged) == (1, 2, False)
    assert "2 stopping" in found.text
    world.stubborn.clear()
    world.run()
    assert get_progress(world).converged


@pytest.mark.parametrize("version", ["1", "2"])
@pytest.mark.parametrize("running", [0, 1, 2])
@pytest.mark.parametrize("replicas", [0, 1, 2])
def test_scale_down_has_not_converged_before_the_orchestrator_acts(version: str, running: int, replicas: int) -> None:
    world = World("a")
    world.create(spec(version="1", replicas=running))
    world.run()
    world.scale(3)
    world.settle()
    world.declare(spec(version=version, replicas=replicas))
    assert not get_progress(world).converged
    world.pass_time(60)
    assert get_progress(world).converged


def test_outdated_task_of_a_service_without_replicas_is_reported_as_extra() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.declare(spec(version="2", replicas=0))
    assert (get_progress(world).converged, get_progress(world).text) == (False, "1 extra")


def test_tasks_stopping_on_a_lost_node_are_not_awaited() -> None:
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.set_node("a", state=NodeState.DOWN)
    world.run()
    assert get_progress(world).converged


def test_an_update_converges_when_it_is_completed() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.declare(spec(version="2"))
    world.run()
    found = get_progress(world)
    assert not found.converged and "1 of 1 updated" in found.text and "monitoring" in found.text
    world.pass_time(5)
    assert get_progress(world).converged


def test_update_and_rollback_report_updated_rather_than_running_counts() -> None:
    world = World("a")
    world.create(spec(replicas=3))
    world.run()
    world.declare(spec(version="2", replicas=3))
    world.settle()
    assert get_progress(world).text.startswith("0 of 3 updated")
    world.run()
    world.roll_back()
    world.settle()
    assert get_progress(world).text.startswith("0 of 3 rolled back")
    assert not get_progress(world).can_return


def test_update_that_has_not_started_does_not_report_running_tasks_as_missing() -> None:
    world = World("a")
    world.create(spec(replicas=2))
    world.run()
    world.declare(spec(version="2", replicas=2))
    assert get_progress(world).text == "0 of 2 updated"


def test_a_paused_update_has_failed_and_says_why() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.broken = {"2"}
    world.declare(spec(version="2"))
    world.pass_time(1)
    found = get_progress(world)
    assert found.failed and not found.converged
    assert found.text.startswith("0 of 1 updated; update paused: ") and "exit code 1" in found.text
    assert "exit code 1" in found.last_error and found.can_return


def test_automatic_rollback_counts_as_failure_but_manual_one_does_not() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.broken = {"2"}
    world.declare(spec(version="2", update=UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1)))
    world.pass_time(1)
    assert not get_progress(world).failed
    world.pass_time(60)
    assert get_progress(world).failed and "rolled back" in get_progress(world).text
    assert "exit code 1" in get_progress(world).last_error, "of the revision that failed"
    world.broken.clear()
    world.declare(spec(version="3"))
    world.pass_time(60)
    assert get_progress(world).converged
    world.roll_back()
    world.pass_time(60)
    assert get_progress(world).converged and not get_progress(world).failed


def test_an_unplaceable_service_says_what_it_waits_for() -> None:
    world = World("")
    world.create(spec(replicas=2))
    world.run()
    assert get_progress(world).blocked == ("no suitable node",)
    assert not get_progress(world).failed


def test_service_whose_tasks_are_not_restarted_has_failed() -> None:
    world = World("a")
    world.create(spec(restart=RestartPolicy(RestartCondition.NONE)))
    world.run()
    world.report("t1", TaskState.FAILED, error="exit code 3")
    world.run()
    found = get_progress(world)
    assert found.failed and "not be restarted" in found.text and "exit code 3" in found.last_error


def test_job_has_not_failed_while_completions_remain_to_be_started() -> None:
    world = World("a")
    world.create(
        spec(mode=ReplicatedJob(max_concurrent=1, total_completions=3), restart=RestartPolicy(RestartCondition.NONE))
    )
    failed = False
    for _ in range(12):
        for step in (world.settle, world.place, world.agents):
            step()
            for task in world.tasks():
                if not failed and task.status.state is TaskState.RUNNING:
                    failed = True
                    world.report(task.id, TaskState.FAILED, error="exit code 3")
            ended = [task for task in world.tasks() if task.status.state.is_terminal]
            assert len(ended) == 3 or not get_progress(world).failed
    assert get_progress(world).failed and "1 of 3 tasks ended" in get_progress(world).text


def test_restart_delay_is_reported() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.report("t1", TaskState.FAILED)
    world.run()
    assert get_progress(world).blocked == ("web.1 starts in 5 s, after its restart delay",)


def test_restart_delay_of_a_global_service_is_reported_with_its_node() -> None:
    world = World("a")
    world.create(spec(mode=Global()))
    world.run()
    world.report("t1", TaskState.FAILED)
    world.run()
    assert get_progress(world).blocked == ("web.a starts in 5 s, after its restart delay",)


def test_removal_is_tracked_until_all_tasks_are_gone() -> None:
    world = World("a")
    id = world.create(spec(replicas=2))
    world.run()
    world.remove()
    world.settle()
    found = service_progress(world.store, id, world.now)
    assert (found.stopping, found.removed, found.converged) == (2, False, False)
    world.run()
    found = service_progress(world.store, id, world.now)
    assert (found.stopping, found.removed, found.converged) == (0, True, True)
    assert service_progress(world.store, ServiceId("nobody"), world.now).removed


def test_removal_does_not_count_tasks_that_already_exited() -> None:
    world = World("a")
    id = world.create(spec(replicas=2))
    world.run()
    world.report("t1", TaskState.FAILED)
    world.pass_time(10)
    assert len(world.tasks()) == 3
    world.remove()
    assert service_progress(world.store, id, world.now).text == "2 tasks stopping"


def test_removal_reports_the_disconnected_nodes_that_block_it() -> None:
    world = World("a b")
    id = world.create(spec(replicas=2))
    world.run()
    world.set_node("b", state=NodeState.DISCONNECTED)
    world.remove()
    world.run()
    found = service_progress(world.store, id, world.now)
    assert (found.text, found.blocked) == ("1 task stopping", ("1 on b, which is not responding",))
    world.set_node("b", state=NodeState.DOWN)
    world.run()
    assert service_progress(world.store, id, world.now).removed


def test_global_service_desires_one_task_per_eligible_node() -> None:
    world = World("a b c")
    world.set_node("b", availability=Availability.DRAIN)
    world.set_node("c", state=NodeState.DOWN)
    world.create(spec(mode=Global()))
    world.run()
    found = get_progress(world)
    assert (found.mode, found.desired, found.running, found.converged) == ("global", 1, 1, True)


def test_jobs_converge_when_completed_and_fail_when_they_cannot() -> None:
    world = World("a")
    world.create(spec(mode=ReplicatedJob(1, 3), restart=RestartPolicy(delay_s=0)))
    world.settle()
    assert get_progress(world).text == "0 of 3 completed"
    world.run()
    assert get_progress(world).converged and get_progress(world).running == 3
    world.create(spec("bad", mode=GlobalJob(), version="x", restart=RestartPolicy(RestartCondition.NONE)))
    world.broken = {"x"}
    world.run()
    assert get_progress(world, "bad").failed


def test_drain_reports_tasks_blocked_for_the_same_reason_in_one_line() -> None:
    world = World("a b")
    world.create(evolve(spec(replicas=6)))
    world.run()
    world.full = {NodeId("b")}
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    assert compute_drain_progress(world.store, NodeId("a")).blocked == (
        "3 of web cannot be placed elsewhere: no suitable node",
    )


def test_drain_completes_when_the_node_has_no_tasks() -> None:
    world = World("a b")
    world.create(evolve(spec(replicas=2)))
    world.run()
    world.full = {NodeId("b")}
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    found = compute_drain_progress(world.store, NodeId("a"))
    assert (found.remaining, found.converged) == (1, False)
    assert found.blocked == ("1 of web cannot be placed elsewhere: no suitable node",)
    world.full.clear()
    world.run()
    assert compute_drain_progress(world.store, NodeId("a")).converged


def test_a_drain_does_not_wait_for_a_node_that_is_down() -> None:
    """Regression test: a down node never confirms that its tasks have stopped, so the command waited forever."""
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.set_node("a", availability=Availability.DRAIN, state=NodeState.DISCONNECTED)
    assert compute_drain_progress(world.store, NodeId("a")).blocked[0] == "the node is not responding"
    world.full = {NodeId("b")}
    world.set_node("a", availability=Availability.DRAIN, state=NodeState.DOWN)
    world.settle()
    assert not compute_drain_progress(world.store, NodeId("a")).converged, "its task does not run elsewhere yet"
    world.full.clear()
    world.run()
    found = compute_drain_progress(world.store, NodeId("a"))
    assert found.converged
    assert found.blocked == ("the node is down, and will stop its old tasks when it comes back",)


def test_a_drain_waits_until_a_job_has_left_a_node_that_is_down() -> None:
    """Regression test: a job task's desired state is COMPLETE, which was mistaken for a stop request, so the drain
    completed immediately.
    """
    world = World("a b")
    world.create(spec(mode=ReplicatedJob(1, 1)))
    world.settle()
    world.place()
    (task,) = world.live()
    world.report(task.id, TaskState.RUNNING)
    world.set_node(task.node_id, availability=Availability.DRAIN, state=NodeState.DOWN)
    assert not compute_drain_progress(world.store, task.node_id).converged
    world.run()
    assert compute_drain_progress(world.store, task.node_id).converged


def test_service_that_changes_during_the_scan_is_not_converged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "SLOTS_LISTED_PER_SLICE", 1)
    world = World("a")
    world.create(spec(replicas=3, restart=RestartPolicy(RestartCondition.NONE)))
    world.run()
    first = world.running()[0]
    slices = compute_service_progress(world.store, world.service().id, world.now)
    next(slices)
    world.report(first.id, TaskState.FAILED)
    assert not run_to_completion(slices).converged, "the first was listed before it failed"
    world.run()
    assert get_progress(world).failed


def test_large_service_is_scanned_in_slices() -> None:
    """Without slices, a scan of 100,000 tasks blocked the leader for 0.8 s, on every commit while a client was waiting."""
    world = World("a")
    world.create(spec(replicas=3 * progress.ITEMS_PER_SLICE))
    world.settle()
    assert sum(1 for _ in compute_service_progress(world.store, world.service().id, world.now)) >= 3


def test_job_with_zero_concurrency_reports_why_nothing_starts() -> None:
    world = World("a")
    world.create(spec(mode=ReplicatedJob(0, 4)))
    world.run()
    assert get_progress(world).blocked == ("no task can start: --max-concurrent is 0",)


def test_slow_starting_container_reports_what_it_waits_for() -> None:
    world = World("a")
    container = evolve(spec(), task=evolve(spec().task, runtime=ContainerSpec("app:1")))
    world.create(container)
    world.settle()
    world.place()
    (task,) = world.tasks()
    world.rehearsal.now = Instant(world.now + 3)
    assert get_progress(world).blocked == (), "that it was assigned says nothing"
    for state, words in (
        (TaskState.PREPARING, "preparing on a: pulling the image"),
        (TaskState.STARTING, "starting on a: waiting for the container to start"),
    ):
        world.report(task.id, state)
        assert get_progress(world).blocked == ()
        world.rehearsal.now = Instant(world.now + 3)
        assert any(text.startswith(words) for text in get_progress(world).blocked)


def test_process_that_is_not_yet_healthy_is_reported() -> None:
    world = World("a")
    health = HealthCheck(("CMD-SHELL", "false"))
    world.create(evolve(spec(), task=evolve(spec().task, runtime=ProcessSpec(("sleep", "60"), health=health))))
    world.settle()
    world.place()
    (task,) = world.tasks()
    world.report(task.id, TaskState.STARTING)
    world.rehearsal.now = Instant(world.now + 3)
    assert get_progress(world).blocked == ("starting on a: the health check has not succeeded yet",)


def test_error_is_reported_while_the_node_retries() -> None:
    """Regression test: with a full host or a stopped engine, the progress line showed only `0 of 1 running`."""
    world = World("a")
    world.create(spec())
    world.settle()
    world.place()
    (task,) = world.tasks()
    world.report(task.id, TaskState.PREPARING, error="no room for more processes")
    assert get_progress(world).blocked == ("preparing on a: no room for more processes",)


def test_failing_probe_is_shown_and_one_timed_out_start_is_a_stall() -> None:
    world = World("a")
    world.create(evolve(spec(), task=evolve(spec().task, runtime=ContainerSpec("app:1"))))
    world.settle()
    world.place()
    (task,) = world.tasks()
    probe = FailedProbe("exit code 1, refused", ProbeStage.OVERDUE, 300)
    world.report(task.id, TaskState.STARTING, failed_probe=probe)
    assert not get_progress(world).hopeless
    assert get_progress(world).blocked[0].endswith("it gets 5m): exit code 1, refused")
    timed_out = evolve(probe, stage=ProbeStage.TIMED_OUT)
    world.report(task.id, TaskState.FAILED, error="never healthy", exit_code=137, failed_probe=timed_out)
    world.settle()
    world.place()
    assert "never healthy" in get_progress(world).hopeless
