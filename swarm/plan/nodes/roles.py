"""Moves each node from its current role to its desired role, one safe step at a time. Pure.

To promote a worker, only its observed role has to change; it then obtains a manager certificate and joins Raft on its
own. A manager becomes a worker only after it has left Raft, so that no voter ever holds a worker certificate.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import TypeAlias

from attrs import evolve

from swarm.classes import frozen
from swarm.model.changes import Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus, Node
from swarm.model.states import Role
from swarm.plan.networks.directory import get_node_address


@frozen
class RaftMemberSummary:
    """A Raft member, reduced to the fields that role changes depend on."""

    raft_id: RaftId
    node_id: NodeId
    address: str


@frozen
class RemoveRaftMemberStep:
    """A step that removes a member from Raft. It has no effect if the member has already left."""

    member: RaftMemberSummary
    why: str


RoleStep: TypeAlias = Update | RemoveRaftMemberStep


def may_join_raft(node: Node | None) -> bool:
    """Return True if a node may join Raft: its desired role is manager, or this manager does not know the node yet."""
    return node is None or node.spec.desired_role is Role.MANAGER


def plan_role_steps(nodes: Collection[Node], members: Collection[RaftMemberSummary]) -> Iterator[RoleStep]:
    """Yield the next step for each node or Raft member whose role differs from the desired one."""
    yield from plan_node_role_steps(nodes, members)
    node_ids = {node.id for node in nodes}
    for member in members:
        if member.node_id not in node_ids:
            yield RemoveRaftMemberStep(member, "the node is no longer in the cluster")


def plan_node_role_steps(nodes: Iterable[Node], members: Iterable[RaftMemberSummary]) -> Iterator[RoleStep]:
    """Yield the next step toward the desired role for each of the given nodes. Use this instead of `plan_role_steps`
    when only these nodes have changed.
    """
    by_node = {member.node_id: member for member in members}
    for node in nodes:
        step = _plan_role_step(node, by_node.get(node.id))
        if step is not None:
            yield step


def _plan_role_step(node: Node, member: RaftMemberSummary | None) -> RoleStep | None:
    if node.spec.desired_role is Role.MANAGER:
        status = None if member is None else ManagerStatus(member.raft_id, member.address)
        if node.role is not Role.MANAGER or node.manager != status:
            return _set_role(node, Role.MANAGER, status)
        return None
    if member is not None:
        return RemoveRaftMemberStep(member, "the node was demoted")
    if node.role is not Role.WORKER or node.manager is not None:
        return _set_role(node, Role.WORKER, None)
    return None


def _set_role(node: Node, role: Role, manager: ManagerStatus | None) -> Update:
    # A leader's own agent registers without an address, so use the advertised host until the next registration.
    status = (
        node.status
        if manager is not None
        else evolve(node.status, address=node.status.address or get_node_address(node))
    )
    return Update(evolve(node, role=role, manager=manager, status=status))
