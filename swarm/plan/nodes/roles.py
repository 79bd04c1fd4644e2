"""Leads each node from its present role to the desired one, one safe step at a time. Pure.

To become a manager, a worker only needs its observed role changed: it then gets a manager's certificate, and joins Raft
by itself. A manager becomes a worker only after it has left Raft, so that no voter ever holds a worker's certificate.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import TypeAlias

from attrs import evolve, frozen

from swarm.model.changes import Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus, Node
from swarm.model.states import Role
from swarm.plan.networks.directory import address_of


@frozen
class KnownMember:
    """A Raft member, with the fields that roles depend on."""

    raft_id: RaftId
    node_id: NodeId
    address: str


@frozen
class RemoveMember:
    """Remove this member from Raft. Does nothing if it has already left."""

    member: KnownMember
    why: str


RoleStep: TypeAlias = Update | RemoveMember


def is_wanted_as_manager(node: Node | None) -> bool:
    """Whether a node may join Raft. One that this manager does not know yet may."""
    return node is None or node.spec.desired_role is Role.MANAGER


def role_steps(nodes: Collection[Node], members: Collection[KnownMember]) -> Iterator[RoleStep]:
    """The next step for each node or member whose role is not as desired; nothing once all are."""
    yield from node_steps(nodes, members)
    known = {node.id for node in nodes}
    for member in members:
        if member.node_id not in known:
            yield RemoveMember(member, "its node is no longer in the cluster")


def node_steps(nodes: Iterable[Node], members: Iterable[KnownMember]) -> Iterator[RoleStep]:
    """The next step for each of these nodes. Enough when only they have changed."""
    by_node = {member.node_id: member for member in members}
    for node in nodes:
        step = _node_step(node, by_node.get(node.id))
        if step is not None:
            yield step


def _node_step(node: Node, member: KnownMember | None) -> RoleStep | None:
    if node.spec.desired_role is Role.MANAGER:
        status = None if member is None else ManagerStatus(member.raft_id, member.address)
        if node.role is not Role.MANAGER or node.manager != status:
            return _set_role(node, Role.MANAGER, status)
        return None
    if member is not None:
        return RemoveMember(member, "it is demoted")
    if node.role is not Role.WORKER or node.manager is not None:
        return _set_role(node, Role.WORKER, None)
    return None


def _set_role(node: Node, role: Role, manager: ManagerStatus | None) -> Update:
    # A leader's own agent registers without an address, so the advertised host must serve until the next registration.
    status = (
        node.status if manager is not None else evolve(node.status, address=node.status.address or address_of(node))
    )
    return Update(evolve(node, role=role, manager=manager, status=status))
