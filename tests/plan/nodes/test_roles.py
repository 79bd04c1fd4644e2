"""Tests the reconciliation of desired and observed roles: every case, and the ordering that keeps voters' certificates
safe.
"""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus, Node, NodeStatus
from swarm.model.specs import NodeSpec
from swarm.model.states import Role
from swarm.plan.networks.directory import get_node_address
from swarm.plan.nodes.roles import RaftMemberSummary, RemoveRaftMemberStep, plan_node_role_steps, plan_role_steps

MEMBER = RaftMemberSummary(RaftId(7), NodeId("n"), "10.0.0.1:4242")
STATUS = ManagerStatus(RaftId(7), "10.0.0.1:4242")


def node(desired: Role, observed: Role, manager: ManagerStatus | None = None) -> Node:
    return Node(NodeId("n"), NodeSpec(desired_role=desired), role=observed, manager=manager)


def test_promoted_worker_becomes_a_manager_immediately() -> None:
    (step,) = plan_role_steps([node(Role.MANAGER, Role.WORKER)], [])
    assert step == Update(node(Role.MANAGER, Role.MANAGER))


def test_raft_membership_of_a_joined_manager_is_recorded() -> None:
    (step,) = plan_role_steps([node(Role.MANAGER, Role.MANAGER)], [MEMBER])
    assert step == Update(node(Role.MANAGER, Role.MANAGER, STATUS))


def test_a_manager_with_a_new_address_is_updated() -> None:
    moved = evolve(MEMBER, address="10.0.0.9:4242")
    (step,) = plan_role_steps([node(Role.MANAGER, Role.MANAGER, STATUS)], [moved])
    assert step == Update(node(Role.MANAGER, Role.MANAGER, ManagerStatus(RaftId(7), "10.0.0.9:4242")))


def test_demoted_manager_leaves_raft_before_it_becomes_a_worker() -> None:
    demoted = node(Role.WORKER, Role.MANAGER, STATUS)
    (first,) = plan_role_steps([demoted], [MEMBER])
    assert isinstance(first, RemoveRaftMemberStep) and first.member == MEMBER
    (second,) = plan_role_steps([demoted], [])
    assert (second.object.role, second.object.manager) == (Role.WORKER, None)


@pytest.mark.parametrize("desired", [Role.WORKER, Role.MANAGER])
def test_a_node_keeps_its_address_when_it_leaves_raft(desired: Role) -> None:
    """Regression test: a leader's agent registers without an address, so other nodes dropped their tunnels to it until
    it registered again.
    """
    (step,) = plan_role_steps([node(desired, Role.MANAGER, STATUS)], [])
    assert get_node_address(step.object) == "10.0.0.1"


def test_demotion_keeps_the_observed_address_that_constraints_match() -> None:
    before = evolve(node(Role.WORKER, Role.MANAGER, STATUS), status=NodeStatus(address="192.168.0.5"))
    (step,) = plan_role_steps([before], [])
    assert step.object.status == before.status


def test_a_member_without_a_node_is_evicted() -> None:
    (step,) = plan_role_steps([], [MEMBER])
    assert isinstance(step, RemoveRaftMemberStep) and step.member == MEMBER


def test_changed_nodes_can_be_reconciled_without_the_others() -> None:
    promoted = node(Role.MANAGER, Role.WORKER)
    other = RaftMemberSummary(RaftId(8), NodeId("m"), "10.0.0.2:4242")
    assert list(plan_node_role_steps([promoted], [other])) == [Update(node(Role.MANAGER, Role.MANAGER))]


def test_no_steps_are_planned_when_roles_have_converged() -> None:
    assert not list(plan_role_steps([node(Role.MANAGER, Role.MANAGER, STATUS)], [MEMBER]))
    assert not list(plan_role_steps([node(Role.WORKER, Role.WORKER)], []))


roles = st.sampled_from(Role)


@given(roles, roles, st.booleans(), st.booleans())
def test_steps_converge_to_the_desired_role_and_a_worker_never_votes(
    desired: Role, observed: Role, member: bool, recorded: bool
) -> None:
    present = node(desired, observed, STATUS if recorded else None)
    members = [MEMBER] if member else []
    for _ in range(4):
        steps = list(plan_role_steps([present], members))
        if not steps:
            break
        (step,) = steps
        if isinstance(step, RemoveRaftMemberStep):
            members.remove(step.member)
        else:
            assert isinstance(step.object, Node)
            assert step.object.role is Role.MANAGER or not members
            present = step.object
    assert not list(plan_role_steps([present], members))
    assert present.role is desired
