"""Computes the transactions for requests that change nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.model.changes import Transaction, Update
from swarm.model.error_causes import ErrorCause
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId, Version
from swarm.model.objects import Node, Task
from swarm.model.specs import NodeSpec
from swarm.model.states import Availability, NodeState, Role
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.formatting import format_list
from swarm.plan.holds import check_demotion, check_promotion
from swarm.plan.nodes.fencing import build_fence_transaction
from swarm.plan.nodes.leases import (
    compute_replacement_delay_s,
    find_unleased_tasks,
    list_possibly_running_tasks,
    needs_fencing,
)
from swarm.plan.nodes.removal import build_node_removal
from swarm.plan.requests.lookup import find_node, require_cluster
from swarm.plan.requests.transactions import make_out_of_date_error
from swarm.plan.volumes.failover import abandon_node_volumes, list_volumes_only_on
from swarm.plan.volumes.inventory import keep_required_records
from swarm.plan.volumes.members import describe_other_copies


def update_node(view: StoreView, id: NodeId, version: Version, spec: NodeSpec) -> Transaction:
    """Return the transaction that replaces a node's spec. For a demotion, the caller must also check the Raft quorum.

    A demotion also rewrites the cluster object without changing it, so that concurrent demotions conflict and only one
    succeeds. Otherwise two managers could be demoted at once, each on the assumption that the other remains.
    """
    node = find_node(view, id)
    name = format_node_name(view, node.id)
    if node.version != version:
        raise make_out_of_date_error(name)
    if is_demotion(node, spec) and not any(
        other.spec.desired_role is Role.MANAGER for other in view.nodes() if other.id != id
    ):
        text = f"{name} is the only manager and cannot be demoted"
        raise SwarmError(
            ErrorCode.PRECONDITION, text, {"hint": "run `swarm node promote` to promote another node first"}
        )
    # An older node cannot read a Raft log with backup targets.
    is_promotion = node.spec.desired_role is Role.WORKER and spec.desired_role is Role.MANAGER
    is_older = bool(node.description.hostname) and node.description.version < Feature.BACKUPS
    if is_promotion and is_older and view.backups.list_targets():
        text = f"node {name} runs an older version of swarm, and cannot be a manager of a cluster with backup targets"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "upgrade that node first"})
    if is_promotion:
        check_promotion(view, node)
    elif is_demotion(node, spec):
        check_demotion(view, node)
    if spec.availability is not Availability.DRAIN:  # the flags apply to a single drain
        spec = evolve(spec, stops_stuck=False, stops_members=False)
    changed = Update(evolve(node, spec=spec))
    return (changed, Update(require_cluster(view))) if is_demotion(node, spec) else (changed,)


def is_demotion(node: Node, spec: NodeSpec) -> bool:
    """Return True if the spec turns a manager into a worker."""
    return node.spec.desired_role is Role.MANAGER and spec.desired_role is Role.WORKER


def remove_node(
    view: StoreView, name_or_id: str, force: bool, now: Instant, *, is_raft_member: bool
) -> tuple[Node, Transaction]:
    """Return the node and the transaction that removes it, orphans its tasks and revokes its certificate.

    `is_raft_member` is True if the node is a Raft member. A member can only be removed with `force`, and not while it is READY.
    The caller must check that the other managers keep their quorum.
    """
    node = find_node(view, name_or_id)
    name = format_node_name(view, node.id)
    if is_raft_member and (not force or node.status.state is NodeState.READY):
        hint = f"run `swarm node demote {name}` first"
        if force and node.status.state is NodeState.READY:
            hint += (
                "; a manager that was just lost can be removed with --force once `swarm node ls` no longer shows the node "
                "as Ready"
            )
        if node.status.state is not NodeState.READY:
            hint += f"; or, since the node is unreachable, run `swarm node rm --force {name}`"
        raise SwarmError(ErrorCode.PRECONDITION, f"node {name} is a manager and cannot be removed", {"hint": hint})
    if node.status.state is NodeState.READY and not force:
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"node {name} is ready and cannot be removed",
            {"hint": f"run `swarm leave` on the node, or run `swarm node rm --force {name}`"},
        )
    # Not even `force` skips the two at-most-one checks: removing the node would let replacement tasks start.
    if unleased := find_unleased_tasks(view, node):
        names = _format_service_names(view, unleased)
        hint = f"run `swarm node drain {name}` first"
        if node.status.state is not NodeState.READY:
            hint = f"make sure that the host is powered off, then run `swarm node fence {name}`"
        text = f"node {name} may still run tasks that started before --at-most-one was set and have no lease: {names}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint, **ErrorCause.NO_LEASE.details})
    if running := list_possibly_running_tasks(view, node, now):
        names = _format_service_names(view, running)
        if node.status.state is NodeState.READY:
            hint = f"run `swarm node drain {name}` first"
        elif any(map(needs_fencing, running)):
            hint = f"make sure that the host is powered off, then run `swarm node fence {name}`"
        else:
            delay_s = max(map(compute_replacement_delay_s, running))
            hint = (
                f"try again in {delay_s:.0f} s at most: a disconnected node kills these tasks itself; "
                f"if the host is powered off, `swarm node fence {name}` ends the wait"
            )
        text = (
            f"node {name} may still run tasks of services that use --at-most-one: "
            f"{names or 'tasks of a removed service'}"
        )
        cause = ErrorCause.NO_LEASE.details if any(map(needs_fencing, running)) else {}
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint, **cause})
    if not force and (
        volumes := [
            volume.name
            for volume in list_volumes_only_on(view, node)
            if view.volumes.get_consumers(volume.name) and not describe_other_copies(view, volume)
        ]
    ):
        text = f"node {name} has the only copy of volume{'s' * (len(volumes) > 1)} {format_list(volumes)}"
        raise SwarmError(
            ErrorCode.PRECONDITION,
            text,
            {"hint": f"run `swarm node rm --force {name}` to remove the node anyway and abandon the data"},
        )
    removal = build_node_removal(view, require_cluster(view), node, now, f"node {name} was removed from the cluster")
    kept = () if force else keep_required_records(view, node, now)
    return node, (*abandon_node_volumes(view, node), *kept, *removal)


def fence_node(view: StoreView, name_or_id: str, now: Instant) -> tuple[Node, Transaction]:
    """Fence a DOWN node. Return it, and the transaction that marks its tasks ORPHANED."""
    node = find_node(view, name_or_id)
    name = format_node_name(view, node.id)
    if node.status.state is not NodeState.DOWN:
        hint = f"to move the node's tasks, run `swarm node drain {name}`"
        if node.status.state is not NodeState.READY:
            hint = "try again once `swarm node ls` shows the node as Down"
        text = f"node {name} is {node.status.state.name.lower()}; only a node that is down can be fenced"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    return node, build_fence_transaction(view, node, now)


def request_new_tunnel_keys(view: StoreView, names: Sequence[str]) -> tuple[Node, ...]:
    """Return the named nodes (by default, all that have WireGuard keys) with their key generation incremented."""
    chosen = [find_node(view, name) for name in dict.fromkeys(names)] or [
        node for node in view.nodes() if node.description.tunnel_keys
    ]
    for node in chosen:
        if not node.description.tunnel_keys:
            hint = "install wireguard-tools and nftables on that node, and restart its daemon as root"
            text = f"node {format_node_name(view, node.id)} has no key to rotate because it has no WireGuard"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    if not chosen:
        raise SwarmError(ErrorCode.PRECONDITION, "there are no keys to rotate because no node has WireGuard")
    return tuple([evolve(node, tunnel_generation=node.description.tunnel_keys[-1].generation + 1) for node in chosen])


def _format_service_names(view: StoreView, tasks: Iterable[Task]) -> str:
    return ", ".join(sorted({service.spec.name for task in tasks if (service := view.service(task.service_id))}))
