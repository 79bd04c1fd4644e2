"""The contents of list views and single-object views."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.control import views
from swarm.actors.raft.messages import RaftStatusView
from swarm.commands.services.tasks import _describe_wait_reason
from swarm.commands.tables import format_replicas
from swarm.model.changes import Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import JoinTokens, ManagerStatus, NodeStatus, TaskStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import (
    Global,
    Replicated,
    ReplicatedJob,
)
from swarm.model.states import NodeState, Role, TaskState
from swarm.plan.requests import lookup
from swarm.plan.requests.lookup import find_node, find_service, find_task
from swarm.plan.what_if.service_preview import PlannedStep
from swarm.wire.messages.node import MemberView
from tests.plan.requests.world import World, web


@pytest.fixture
def world() -> World:
    return World()


def test_long_plan_shows_the_changes_and_counts_the_omitted_steps(world: World) -> None:
    service = find_service(world.store, world.service(web()))
    kept = [PlannedStep("keep", n, NodeId("a"), "a", "stays") for n in range(1, 6)]
    started = [PlannedStep("start", n, NodeId("a"), "a", "new") for n in range(6, views.PLAN_LINES_MAX + 9)]
    written = views.build_dry_run_reply(service, (), kept)
    assert (len(written.plan), written.left_out) == (5, {})
    written = views.build_dry_run_reply(service, (), kept + started)
    assert {line.verb for line in written.plan} == {"start"} and len(written.plan) == views.PLAN_LINES_MAX
    assert written.left_out == {"keep": 5, "start": len(started) - views.PLAN_LINES_MAX}


def test_secrets_stay_out_of_the_public_cluster_object(world: World) -> None:
    shown = views.redact_cluster(lookup.require_cluster(world.store))
    assert (shown.root_key, shown.tokens) == (b"", JoinTokens("", ""))
    assert shown.root_certificate == b"root"


def test_counts_of_replicated_global_and_job_services(world: World) -> None:
    replicated = world.service(web(mode=Replicated(3)))
    for slot in (1, 2):
        world.status(world.task(replicated, slot), TaskState.RUNNING)
    view = views.build_service_view(world.store, find_service(world.store, replicated))
    assert (view.running, view.desired) == (2, 3)
    job = world.service(web(name="job", mode=ReplicatedJob(max_concurrent=2, total_completions=5)))
    for slot, state in ((0, TaskState.COMPLETE), (1, TaskState.RUNNING)):
        world.status(world.task(job, slot, desired=TaskState.COMPLETE, job_iteration=0), state)
    world.status(world.task(job, 2, desired=TaskState.REMOVE, job_iteration=7), TaskState.RUNNING)
    view = views.build_service_view(world.store, find_service(world.store, job))
    assert (view.running, view.desired, view.completed) == (1, 2, 1)


def test_tasks_that_completed_and_are_not_restarted_are_counted(world: World) -> None:
    """Regression test: the list showed `0/2`, as if the tasks were missing, although the service had converged."""
    service = world.service(web(mode=Replicated(2)))
    final = TaskReason(ReasonCode.NOT_RESTARTED, "it completed")
    ended = TaskStatus(TaskState.COMPLETE)
    for slot, reason in ((1, final), (1, final), (2, final), (2, None)):
        world.task(service, slot, desired=TaskState.SHUTDOWN, status=ended, reason=reason)
    view = views.build_service_view(world.store, find_service(world.store, service))
    assert (view.running, view.desired, view.completed) == (0, 2, 1), "the last of slot 2 is about to be replaced"
    assert format_replicas(view) == "0/2 (1 completed)"


def test_tasks_in_job_slot_zero_are_sorted_newest_first_regardless_of_node(world: World) -> None:
    """Regression test: slot 0 was sorted by node, like the tasks of global services, so an old run was listed above the
    new one.
    """
    nodes = [world.node(name) for name in ("a", "b")]
    job = world.service(web(name="job", mode=ReplicatedJob(max_concurrent=1, total_completions=1)))
    old, new = (world.task(job, 0, node_id=node, created_at=at) for at, node in enumerate(nodes, 1))
    shown = views.build_task_views(world.store, [find_task(world.store, id) for id in (old, new)])
    assert [view.task.id for view in shown] == [new, old]


def test_tasks_on_a_down_node_do_not_count_as_running(world: World) -> None:
    nodes = [
        world.node(name, status=NodeStatus(state)) for name, state in (("a", NodeState.READY), ("b", NodeState.DOWN))
    ]
    service = world.service(web(mode=Global()))
    for node in nodes:
        world.status(world.task(service, 0, node_id=node), TaskState.RUNNING)
    view = views.build_service_view(world.store, find_service(world.store, service))
    assert (view.running, view.desired) == (1, 2)


def test_quarantined_service_is_marked_in_service_and_task_lists(world: World) -> None:
    web_id, other = world.service(web()), world.service(web(name="other"))
    tasks = [find_task(world.store, world.task(id, 1)) for id in (web_id, other)]
    shown = views.build_task_views(world.store, tasks, lambda id: "quarantined: a bug" if id == web_id else "")
    assert {view.service_name: view.set_aside for view in shown} == {"web": True, "other": False}
    (marked,) = (view for view in shown if view.set_aside)
    assert _describe_wait_reason(marked, 0.0) == "service is quarantined: see `swarm svc why web`"
    service = views.build_service_view(world.store, find_service(world.store, web_id), "quarantined: a bug")
    assert format_replicas(service).endswith(", quarantined")
    assert format_replicas(views.build_service_view(world.store, find_service(world.store, other))) == "0/1"


def test_repeatedly_failing_service_is_marked_in_the_list(world: World) -> None:
    service = find_service(world.store, world.service(web()))
    view = views.build_service_view(world.store, service, keeps_failing=True)
    assert format_replicas(evolve(view, running=1)) == "1/1, keeps failing"
    assert format_replicas(evolve(view, desired=0)) == "0/0"


def test_down_node_shows_no_running_tasks(world: World) -> None:
    id = world.node("a")
    world.task(world.service(web()), 1, node_id=id, status=TaskStatus(TaskState.RUNNING))
    assert views.build_node_view(world.store, find_node(world.store, id), None).tasks == 1
    world.apply((Update(evolve(find_node(world.store, id), status=NodeStatus(NodeState.DOWN))),))
    assert views.build_node_view(world.store, find_node(world.store, id), None).tasks == 0


def test_manager_view_shows_its_raft_lag(world: World) -> None:
    id = world.node("m", role=Role.MANAGER, manager=ManagerStatus(RaftId(5), "x:1"))
    member = MemberView(5, id, "x:1", leader=False, reachable=True, match_index=90)
    raft = RaftStatusView(1, "leader", 1, None, 100, 100, last_index=100, members=(member,))  # type: ignore[arg-type]
    view = views.build_node_view(world.store, find_node(world.store, id), raft)
    assert (view.reachable, view.leader, view.applied_index, view.lag) == (True, False, 90, 10)


def test_follower_reports_only_its_own_raft_lag(world: World) -> None:
    ids = [world.node(f"m{number}", role=Role.MANAGER) for number in (1, 2, 3)]
    members = tuple(
        MemberView(number, id, f"x:{number}", leader=number == 1, reachable=True)
        for number, id in enumerate(ids, start=1)
    )
    raft = RaftStatusView(RaftId(2), "follower", 1, RaftId(1), 100, 97, last_index=100, members=members)
    lags = [views.build_node_view(world.store, find_node(world.store, id), raft).lag for id in ids]
    assert lags == [0, 3, 0]
