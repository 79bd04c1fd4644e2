"""Decides what requests about nodes change: from a view to one atomic group, or an error. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.model.changes import Group, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Instant, NodeId, Version
from swarm.model.objects import Node, Task
from swarm.model.specs import NodeSpec
from swarm.model.states import Availability, NodeState, Role
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.formatting import listed
from swarm.plan.nodes.fencing import fence
from swarm.plan.nodes.leases import SUCCESSOR_AFTER_S, find_unleased_tasks, may_run_on
from swarm.plan.nodes.removal import departure
from swarm.plan.requests.lookup import find_node, the_cluster
from swarm.plan.requests.transactions import out_of_date
from swarm.plan.volumes.failover import given_up, only_on


def update_node(view: StoreView, id: NodeId, version: Version, spec: NodeSpec) -> Group:
    """The group that replaces a node's spec. For a demotion, the caller also has to ask the Raft member.

    A demotion also rewrites the cluster object unchanged. So if two managers are demoted at once, each relying on the
    other, one is refused.
    """
    node = find_node(view, id)
    name = node_name(view, node.id)
    if node.version != version:
        raise out_of_date(name)
    if is_demotion(node, spec) and not any(
        other.spec.desired_role is Role.MANAGER for other in view.nodes() if other.id != id
    ):
        text = f"{name} is the only manager: without it there is no cluster"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "swarm node promote another node first"})
    if spec.availability is not Availability.DRAIN:  # the next drain says it anew
        spec = evolve(spec, stops_stuck=False)
    changed = Update(evolve(node, spec=spec))
    return (changed, Update(the_cluster(view))) if is_demotion(node, spec) else (changed,)


def is_demotion(node: Node, spec: NodeSpec) -> bool:
    """Whether the spec asks a manager to become a worker."""
    return node.spec.desired_role is Role.MANAGER and spec.desired_role is Role.WORKER


def remove_node(view: StoreView, who: str, force: bool, now: Instant, *, member: bool) -> tuple[Node, Group]:
    """The node to remove, and the group that does so: its tasks are orphaned and its certificate is refused from now
    on.

    `member` says that it is a member of Raft. Such a node is removed only by force, and not while it is READY. The
    caller has to check that the other managers keep their quorum.
    """
    node = find_node(view, who)
    name = node_name(view, node.id)
    if member and (not force or node.status.state is NodeState.READY):
        hint = f"swarm node demote {name} first"
        if force and node.status.state is NodeState.READY:
            hint += "; one that was lost just now is removed by force once swarm node ls does not show it as Ready"
        if node.status.state is not NodeState.READY:
            hint += f"; or, as it is not reachable, swarm node rm --force {name}"
        raise SwarmError(ErrorCode.PRECONDITION, f"node {name} is a manager and cannot be removed", {"hint": hint})
    if node.status.state is NodeState.READY and not force:
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"node {name} is ready and cannot be removed",
            {"hint": f"run swarm leave on it, or swarm node rm --force {name}"},
        )
    if unleased := find_unleased_tasks(view, node):
        names = _list_services(view, unleased)
        hint = f"swarm node drain {name} first"
        if node.status.state is not NodeState.READY:
            hint = f"make sure that the machine is off, then run swarm node fence {name}"
        text = f"node {name} may still run tasks that started before --at-most-one was set and have no lease: {names}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    if running := may_run_on(view, node, now):
        names = _list_services(view, running)
        hint = f"swarm node drain {name} first"
        if node.status.state is not NodeState.READY:
            hint = f"try again in {SUCCESSOR_AFTER_S:.0f} s: the node kills them itself while it is cut off"
        text = f"node {name} may still run tasks that must never run twice (--at-most-one): {names or 'of a removed service'}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    if not force and (volumes := [volume.name for volume in only_on(view, node) if view.volumes.users(volume.name)]):
        text = f"node {name} has the only data of volume{'s' * (len(volumes) > 1)} {listed(volumes)}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": f"swarm node rm --force {name} gives them up"})
    left = departure(view, the_cluster(view), node, now, f"node {name} was removed from the cluster")
    return node, (*given_up(view, node), *left)


def fence_node(view: StoreView, who: str, now: Instant) -> tuple[Node, Group]:
    """The node that is off, and the group that gives up what ran there."""
    node = find_node(view, who)
    name = node_name(view, node.id)
    if node.status.state is not NodeState.DOWN:
        hint = f"swarm node drain {name} moves its tasks"
        if node.status.state is not NodeState.READY:
            hint = "try again once swarm node ls shows it as Down"
        text = f"node {name} is {node.status.state.name.lower()}, and not lost"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    return node, fence(view, node, now)


def with_new_keys(view: StoreView, names: Sequence[str]) -> tuple[Node, ...]:
    """The named nodes, or all that have keys, as they are when they have to replace them."""
    chosen = [find_node(view, name) for name in dict.fromkeys(names)] or [
        node for node in view.nodes() if node.description.tunnel_keys
    ]
    for node in chosen:
        if not node.description.tunnel_keys:
            hint = "install wireguard-tools and nftables there, and start its daemon again, as root"
            text = f"node {node_name(view, node.id)} has no key to replace, since it has no WireGuard"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    if not chosen:
        raise SwarmError(ErrorCode.PRECONDITION, "no node has a key to replace, since none has WireGuard")
    return tuple([evolve(node, tunnel_generation=node.description.tunnel_keys[-1].generation + 1) for node in chosen])


def _list_services(view: StoreView, tasks: Iterable[Task]) -> str:
    return ", ".join(sorted({service.spec.name for task in tasks if (service := view.service(task.service_id))}))
