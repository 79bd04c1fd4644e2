"""How far a service is, and what it waits for."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.ids import Instant, NodeId, ServiceId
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
from swarm.plan.progress.drain import drain_progress
from swarm.plan.progress.progress import progress_in_slices
from swarm.plan.progress.reports import ServiceProgress
from swarm.plan.slices import in_one_go
from tests.plan.world import World, service_progress, spec


def facts(world: World, name: str = "web") -> ServiceProgress:
    return service_progress(world.store, world.service(name).id, world.now)


def test_a_service_converges_when_all_run() -> None:
    world = World("a b")
    world.create(spec(replicas=3))
    world.settle()
    assert (facts(world).running, facts(world).converged) == (0, False)
    world.run()
    found = facts(world)
    assert (found.mode, found.desired, found.running, found.converged, found.failed) == (
        "replicated",
        3,
        3,
        True,
        False,
    )
    assert found.text == "3 of 3 running"


def test_it_tells_for_how_long_all_have_run() -> None:
    world = World("a b")
    world.create(spec(replicas=2))
    assert not facts(world).began_at
    world.pass_time(7)
    assert world.now - facts(world).began_at == 7
    world.scale(3)
    world.pass_time(2)
    assert world.now - facts(world).began_at == 2, "since the newest began"
    world.scale(1)
    world.run()
    assert world.now - facts(world).began_at == 9


def test_a_service_of_which_none_is_wanted_says_so_and_not_that_all_of_none_run() -> None:
    world = World("a")
    world.create(spec(replicas=2))
    world.run()
    world.scale(0)
    world.settle()
    assert (facts(world).converged, facts(world).text) == (False, "2 stopping")
    world.run()
    assert (facts(world).converged, facts(world).text) == (True, "stopped, none running")


def test_scale_down_converges_only_when_the_surplus_has_stopped() -> None:
    world = World("a")
    world.create(spec(replicas=3))
    world.run()
    world.stubborn = {task.id for task in world.tasks()}
    world.scale(1)
    world.run()
    found = facts(world)
    assert (found.running, found.stopping, found.converged) == (1, 2, False)
    assert "2 stopping" in found.text
    world.stubborn.clear()
    world.run()
    assert facts(world).converged


def test_what_stops_on_a_lost_node_is_not_waited_for() -> None:
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.set_node("a", state=NodeState.DOWN)
    world.run()
    assert facts(world).converged


def test_an_update_converges_when_it_is_completed() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.declare(spec(version="2"))
    world.run()
    found = facts(world)
    assert not found.converged and "1 of 1 updated" in found.text and "watching" in found.text
    world.pass_time(5)
    assert facts(world).converged


def test_an_update_and_a_rollback_never_say_that_what_still_runs_does_not() -> None:
    world = World("a")
    world.create(spec(replicas=3))
    world.run()
    world.declare(spec(version="2", replicas=3))
    world.settle()
    assert facts(world).text.startswith("0 of 3 updated")
    world.run()
    world.roll_back()
    world.settle()
    assert facts(world).text.startswith("0 of 3 rolled back")
    assert not facts(world).can_return


def test_a_paused_update_has_failed_and_says_why() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.broken = {"2"}
    world.declare(spec(version="2"))
    world.pass_time(1)
    found = facts(world)
    assert found.failed and not found.converged
    assert found.text.startswith("0 of 1 updated; update paused: ") and "exit code 1" in found.text
    assert "exit code 1" in found.last_error and found.can_return


def test_an_automatic_rollback_has_failed_and_a_manual_one_has_not() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.broken = {"2"}
    world.declare(spec(version="2", update=UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1)))
    world.pass_time(1)
    assert not facts(world).failed
    world.pass_time(60)
    assert facts(world).failed and "rolled back" in facts(world).text
    assert "exit code 1" in facts(world).last_error, "of the revision that failed"
    world.broken.clear()
    world.declare(spec(version="3"))
    world.pass_time(60)
    assert facts(world).converged
    world.roll_back()
    world.pass_time(60)
    assert facts(world).converged and not facts(world).failed


def test_an_unplaceable_service_says_what_it_waits_for() -> None:
    world = World("")
    world.create(spec(replicas=2))
    world.run()
    assert facts(world).blocked == ("no suitable node",)
    assert not facts(world).failed


def test_a_service_whose_tasks_are_given_up_has_failed() -> None:
    world = World("a")
    world.create(spec(restart=RestartPolicy(RestartCondition.NONE)))
    world.run()
    world.report("t1", TaskState.FAILED, error="exit code 3")
    world.run()
    found = facts(world)
    assert found.failed and "not restarted" in found.text and "exit code 3" in found.last_error


def test_a_job_has_not_failed_while_completions_are_still_to_start() -> None:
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
            assert len(ended) == 3 or not facts(world).failed
    assert facts(world).failed and "1 of 3 tasks ended" in facts(world).text


def test_a_restart_delay_is_named() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.report("t1", TaskState.FAILED)
    world.run()
    assert facts(world).blocked == ("web.1 starts in 5 s, after its restart delay",)


def test_a_restart_delay_of_a_global_service_is_named_with_the_node() -> None:
    world = World("a")
    world.create(spec(mode=Global()))
    world.run()
    world.report("t1", TaskState.FAILED)
    world.run()
    assert facts(world).blocked == ("web.a starts in 5 s, after its restart delay",)


def test_a_removed_service_is_followed_to_its_end() -> None:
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


def test_a_removal_counts_no_task_that_ended_before() -> None:
    world = World("a")
    id = world.create(spec(replicas=2))
    world.run()
    world.report("t1", TaskState.FAILED)
    world.pass_time(10)
    assert len(world.tasks()) == 3
    world.remove()
    assert service_progress(world.store, id, world.now).text == "2 tasks stopping"


def test_a_removal_says_which_silent_nodes_hold_it_up() -> None:
    world = World("a b")
    id = world.create(spec(replicas=2))
    world.run()
    world.set_node("b", state=NodeState.DISCONNECTED)
    world.remove()
    world.run()
    found = service_progress(world.store, id, world.now)
    assert (found.text, found.blocked) == ("1 task stopping", ("1 on b, which does not answer",))
    world.set_node("b", state=NodeState.DOWN)
    world.run()
    assert service_progress(world.store, id, world.now).removed


def test_a_global_service_wants_one_a_suitable_node() -> None:
    world = World("a b c")
    world.set_node("b", availability=Availability.DRAIN)
    world.set_node("c", state=NodeState.DOWN)
    world.create(spec(mode=Global()))
    world.run()
    found = facts(world)
    assert (found.mode, found.desired, found.running, found.converged) == ("global", 1, 1, True)


def test_jobs_converge_when_completed_and_fail_when_they_cannot() -> None:
    world = World("a")
    world.create(spec(mode=ReplicatedJob(1, 3), restart=RestartPolicy(delay_s=0)))
    world.settle()
    assert facts(world).text == "0 of 3 completed"
    world.run()
    assert facts(world).converged and facts(world).running == 3
    world.create(spec("bad", mode=GlobalJob(), version="x", restart=RestartPolicy(RestartCondition.NONE)))
    world.broken = {"x"}
    world.run()
    assert facts(world, "bad").failed


def test_tasks_of_a_drained_node_that_wait_for_the_same_are_one_sentence() -> None:
    world = World("a b")
    world.create(evolve(spec(replicas=6)))
    world.run()
    world.full = {NodeId("b")}
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    assert drain_progress(world.store, NodeId("a")).blocked == (
        "3 of web cannot be placed elsewhere: no suitable node",
    )


def test_a_drain_is_over_when_the_node_holds_nothing() -> None:
    world = World("a b")
    world.create(evolve(spec(replicas=2)))
    world.run()
    world.full = {NodeId("b")}
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    found = drain_progress(world.store, NodeId("a"))
    assert (found.remaining, found.converged) == (1, False)
    assert found.blocked == ("1 of web cannot be placed elsewhere: no suitable node",)
    world.full.clear()
    world.run()
    assert drain_progress(world.store, NodeId("a")).converged


def test_a_drain_does_not_wait_for_a_node_that_is_down() -> None:
    """Nobody confirms the end of what ran there, and the command waited for it for ever."""
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.set_node("a", availability=Availability.DRAIN, state=NodeState.DISCONNECTED)
    assert drain_progress(world.store, NodeId("a")).blocked == ("the node does not answer",)
    world.full = {NodeId("b")}
    world.set_node("a", availability=Availability.DRAIN, state=NodeState.DOWN)
    world.settle()
    assert not drain_progress(world.store, NodeId("a")).converged, "its task does not run elsewhere yet"
    world.full.clear()
    world.run()
    found = drain_progress(world.store, NodeId("a"))
    assert found.converged
    assert found.blocked == ("the node is down, and stops its old tasks when it comes back",)


def test_a_drain_waits_until_a_job_has_left_a_node_that_is_down() -> None:
    """Tasks of jobs are meant to complete, which counted as told to stop: the drain was over before it began."""
    world = World("a b")
    world.create(spec(mode=ReplicatedJob(1, 1)))
    world.settle()
    world.place()
    (task,) = world.live()
    world.report(task.id, TaskState.RUNNING)
    world.set_node(task.node_id, availability=Availability.DRAIN, state=NodeState.DOWN)
    assert not drain_progress(world.store, task.node_id).converged
    world.run()
    assert drain_progress(world.store, task.node_id).converged


def test_a_service_that_changes_while_it_is_looked_at_has_not_converged_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "LISTED", 1)
    world = World("a")
    world.create(spec(replicas=3, restart=RestartPolicy(RestartCondition.NONE)))
    world.run()
    first = world.running()[0]
    slices = progress_in_slices(world.store, world.service().id, world.now)
    next(slices)
    world.report(first.id, TaskState.FAILED)
    assert not in_one_go(slices).converged, "the first was listed before it failed"
    world.run()
    assert facts(world).failed


def test_a_large_service_is_looked_at_in_slices() -> None:
    """In one go, each look at 100,000 tasks held up the leader for 0.8 s, with every commit for as long as somebody waited."""
    world = World("a")
    world.create(spec(replicas=3 * progress.SLICE))
    world.settle()
    assert sum(1 for _ in progress_in_slices(world.store, world.service().id, world.now)) >= 3


def test_who_waits_for_a_job_that_may_run_nothing_reads_why() -> None:
    world = World("a")
    world.create(spec(mode=ReplicatedJob(0, 4)))
    world.run()
    assert facts(world).blocked == ("nothing starts: --max-concurrent is 0",)


def test_a_container_that_takes_long_to_start_says_what_it_waits_for() -> None:
    world = World("a")
    container = evolve(spec(), task=evolve(spec().task, runtime=ContainerSpec("app:1")))
    world.create(container)
    world.settle()
    world.place()
    (task,) = world.tasks()
    world.rehearsal.now = Instant(world.now + 3)
    assert facts(world).blocked == (), "that it was assigned says nothing"
    for state, words in (
        (TaskState.PREPARING, "preparing on a: its image is pulled"),
        (TaskState.STARTING, "starting on a: with a health check"),
    ):
        world.report(task.id, state)
        assert facts(world).blocked == ()
        world.rehearsal.now = Instant(world.now + 3)
        assert any(text.startswith(words) for text in facts(world).blocked)


def test_a_process_that_is_not_healthy_yet_says_so() -> None:
    world = World("a")
    health = HealthCheck(("CMD-SHELL", "false"))
    world.create(evolve(spec(), task=evolve(spec().task, runtime=ProcessSpec(("sleep", "60"), health=health))))
    world.settle()
    world.place()
    (task,) = world.tasks()
    world.report(task.id, TaskState.STARTING)
    world.rehearsal.now = Instant(world.now + 3)
    assert facts(world).blocked == ("starting on a: its health check has not succeeded yet",)


def test_what_a_node_tries_in_vain_is_told_while_it_tries() -> None:
    """A full machine, or an engine that was off: the line said `0 of 1 running` and nothing else."""
    world = World("a")
    world.create(spec())
    world.settle()
    world.place()
    (task,) = world.tasks()
    world.report(task.id, TaskState.PREPARING, error="no room for more processes")
    assert facts(world).blocked == ("preparing on a: no room for more processes",)
