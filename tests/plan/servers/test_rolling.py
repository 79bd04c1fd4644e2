"""Tests the rules by which nodes restart one at a time, and the parsers of their facts."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.common.output import to_json
from swarm.model.health import FailedProbe
from swarm.model.objects import Node, NodeStatus, Service, Task, TaskStatus
from swarm.model.readiness import Readiness
from swarm.model.specs import NodeDescription, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, Role, TaskState
from swarm.plan.servers.cluster_state import (
    ClusterNode,
    ClusterState,
    DaemonStatus,
    ServiceState,
    parse_nodes,
    parse_services,
)
from swarm.plan.servers.reboot_progress import Machine, is_going_down
from swarm.plan.servers.rolling import (
    LAG_ENTRIES_MAX,
    describe_quorum_gap,
    find_quorum_obstacle,
    find_return_obstacle,
    find_service_obstacle,
    list_obstacles,
    order_nodes,
)
from swarm.wire.messages.control import NodeView, ServiceView, TaskView


def make_manager(name: str, **fields) -> ClusterNode:
    return evolve(ClusterNode(name, name, is_manager=True, is_voter=True, is_reachable=True), **fields)


@st.composite
def clusters(draw) -> ClusterState:
    faults = st.sampled_from(
        [
            {},
            {},
            {"is_reachable": False, "is_ready": False},
            {"is_reachable": False},
            {"lag": 1000},
            {"is_going_down": True},
            {"is_voter": False},
        ]
    )
    followers = [make_manager(f"m{number}", **draw(faults)) for number in range(1, draw(st.integers(1, 7)))]
    workers = [
        ClusterNode(f"w{number}", "w", is_ready=draw(st.booleans())) for number in range(draw(st.integers(0, 2)))
    ]
    return ClusterState(tuple(draw(st.permutations([make_manager("m0", is_leader=True), *followers, *workers]))))


@given(clusters())
def test_a_restart_is_allowed_exactly_if_a_current_majority_remains(state):
    for node in state.nodes:
        working = [it for it in state.voters if it is not node and it.is_reachable and it.lag <= LAG_ENTRIES_MAX]
        working = [it for it in working if not it.is_going_down]
        if not node.is_voter:
            is_safe = True
        elif len(state.voters) > 2:
            is_safe = 2 * len(working) > len(state.voters)
        else:
            is_safe = len(working) == len(state.voters) - 1
            assert describe_quorum_gap(state, [node.id])
        assert is_safe == (not find_quorum_obstacle(state, node.id))


@given(clusters())
def test_absent_nodes_go_first_and_the_leader_last(state):
    nodes = order_nodes(state, [node.id for node in state.nodes])
    assert len(nodes) == len(state.nodes) and nodes[-1].is_leader
    assert [node.is_absent for node in nodes] == sorted((node.is_absent for node in nodes), reverse=True)


def test_a_lost_manager_is_an_obstacle_unless_it_restarts_too():
    lost = make_manager("m3", is_reachable=False, is_ready=False)
    state = ClusterState((make_manager("m1", is_leader=True), make_manager("m2"), lost))
    assert list_obstacles(state, ["m2"]) == [
        "the managers would lose their quorum without m2: manager m3 is unreachable"
    ]
    assert list_obstacles(state, ["m1", "m2", "m3"]) == []


def test_a_manager_has_returned_only_with_a_session_and_the_leaders_entries():
    state = ClusterState((make_manager("m1", is_leader=True, applied_index=9), make_manager("m2")))
    status = DaemonStatus("m2", "c", applied_index=9)
    assert not find_return_obstacle(state, "m2", status)
    assert find_return_obstacle(state, "m2", None) and find_return_obstacle(None, "m2", status)
    for fault in ({"applied_index": 8}, {"has_lost_writes": True}, {"is_locked": True}, {"state": "waiting"}):
        assert find_return_obstacle(state, "m2", evolve(status, **fault))


@given(st.none() | st.builds(Machine, has_marker=st.booleans(), is_stopping=st.booleans()))
def test_only_a_shutdown_outlasts_an_old_reboot_label(machine):
    is_stopping = machine is not None and machine.is_stopping
    assert is_going_down(machine, None) == is_going_down(machine, 3600) == is_stopping
    assert is_going_down(machine, 0) == (machine is None or machine.has_marker or is_stopping)


def test_services_must_be_as_ready_as_before():
    before = [ServiceState("web", 3, 2)]
    assert find_service_obstacle(before, [ServiceState("web", 3, 1)])
    for now in (ServiceState("web", 3, 2), ServiceState("web", 1, 1), ServiceState("other", 1, 0)):
        assert not find_service_obstacle(before, [now])
    assert not find_service_obstacle([ServiceState("web", 1, 1, keeps_failing=True)], [ServiceState("web", 1, 0)])


def test_learners_do_not_vote_and_equal_host_names_are_told_apart():
    def make_view(id: str) -> NodeView:
        description, status = NodeDescription(hostname="debian"), NodeStatus(NodeState.READY)
        return NodeView(Node(id, role=Role.MANAGER, description=description, status=status), reachable=True)

    state = parse_nodes(to_json([make_view("aaa"), make_view("bbb")]), frozenset({"bbb"}))
    assert [(it.name, it.is_voter, it.is_ready) for it in state.nodes] == [
        ("debian (aaa)", True, True),
        ("debian (bbb)", False, True),
    ]


def test_jobs_and_tasks_that_do_not_serve_their_routes_are_not_counted():
    web = Service("s1", ServiceSpec("web", TaskSpec(None)))
    job = Service("s2", evolve(web.spec, name="job", mode=ReplicatedJob()))
    status = TaskStatus(TaskState.RUNNING, readiness=Readiness(closed_ports=(80,)))
    task = Task("t1", "s1", 1, desired=TaskState.RUNNING, status=status)
    views = [ServiceView(web, 2, 2), ServiceView(job, 0, 1)]
    tasks = [TaskView(it, "web", "m1") for it in (task, evolve(task, status=TaskStatus(TaskState.RUNNING)))]
    assert parse_services(to_json(views), to_json(tasks)) == (ServiceState("web", 2, 1),)


@pytest.mark.parametrize("running", [1, 2], ids=["current leader", "older leader"])
@pytest.mark.parametrize("readiness", [None, Readiness(closed_ports=(80,))])
def test_unhealthy_task_is_subtracted_once(running, readiness):
    view = ServiceView(Service("s1", ServiceSpec("web", TaskSpec(None))), running=running, desired=2)
    healthy = TaskStatus(TaskState.RUNNING)
    unhealthy = evolve(healthy, is_withdrawn=True, failed_probe=FailedProbe("exit code 1"), readiness=readiness)
    tasks = [Task("t", "s1", 1, desired=TaskState.RUNNING, status=it) for it in (healthy, unhealthy)]
    (web,) = parse_services(to_json([view]), to_json([TaskView(task, "web", "m1") for task in tasks]))
    assert web.ready == 1
