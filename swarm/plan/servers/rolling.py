"""Decides which node restarts next, whether the cluster can do without it, and when it has returned. Pure.

The rules, for an upgrade as for a reboot:

- Nodes that are already absent go first, because restarting them costs nothing. Workers follow, then the managers, and
  the leader goes last, so that the cluster needs a single election.
- A manager restarts only if the other healthy managers are a majority. One or two managers have no such majority, and
  restart if all of them are healthy. A manager whose machine is shutting down is not healthy, even while it still votes.
- A node has returned when its new daemon has a session and, on a manager, has caught up with the leader.
- Each service must then have as many ready tasks as before. One that was broken before the run's first restart holds
  nothing up, unless it gets worse.
- An unfinished run may have broken a service itself, and no later run can tell. The nodes that it has not reached are
  therefore *spared*: they go after the others, and restart only while every service is healthy or ignored by the user.

A function that looks for an obstacle returns its description, or an empty string if there is none.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from swarm.plan.servers.cluster_state import ClusterNode, ClusterState, DaemonStatus, ServiceState

LAG_ENTRIES_MAX = 100
"""The number of log entries by which a healthy manager may trail the leader. A busy cluster always has some in flight."""
FAULT_TOLERANT_VOTERS_MIN = 3
NO_LEADER = "the managers have no leader"


def order_nodes(state: ClusterState, node_ids: Collection[str], spared_ids: Collection[str] = ()) -> list[ClusterNode]:
    """Return those of the nodes that are in the cluster, in the order in which they should restart."""
    nodes = [node for node in state.nodes if node.id in node_ids]
    return sorted(
        nodes, key=lambda it: (not it.is_absent, it.id in spared_ids, it.is_leader, it.is_manager, _is_healthy(it))
    )


def _is_healthy(node: ClusterNode) -> bool:
    return not _find_problem(node)


def _find_problem(node: ClusterNode) -> str:
    if node.is_voter and not node.is_reachable:
        return f"manager {node.name} is unreachable"
    if not node.is_ready:
        return f"node {node.name} is not ready"
    if node.is_going_down:
        return f"node {node.name} is about to reboot"
    if node.is_voter and node.lag > LAG_ENTRIES_MAX:
        return f"manager {node.name} is {node.lag} log entries behind"
    return ""


def list_needed_voters(state: ClusterState, node_id: str) -> list[str]:
    """Return the IDs of the managers that would have to keep the quorum while the node restarts."""
    voters = state.voters if any(voter.id == node_id for voter in state.voters) else ()
    return [voter.id for voter in voters if voter.id != node_id and not voter.is_absent]


def find_quorum_obstacle(state: ClusterState, node_id: str) -> str:
    """Return why the managers cannot do without the node now."""
    node, voters = state.find_node(node_id), state.voters
    if node is None or not node.is_voter:
        return ""
    others = [voter for voter in voters if voter.id != node_id]
    needed = len(voters) // 2 + 1 if len(voters) >= FAULT_TOLERANT_VOTERS_MIN else len(others)
    if sum(map(_is_healthy, others)) >= needed:
        return ""
    return f"the managers would lose their quorum without {node.name}: " + ", ".join(
        filter(None, map(_find_problem, others))
    )


def list_obstacles(state: ClusterState, node_ids: Collection[str]) -> list[str]:
    """Return the reasons not to begin restarting these nodes. Each is assumed to be healthy once it has restarted."""
    obstacles = []
    for node in order_nodes(state, node_ids):
        obstacles.append(find_quorum_obstacle(state, node.id))
        healed = ClusterNode(node.id, node.name, is_voter=node.is_voter, is_reachable=True)
        state = ClusterState(tuple(healed if other.id == node.id else other for other in state.nodes))
    return list(filter(None, obstacles))


def describe_quorum_gap(state: ClusterState, node_ids: Collection[str]) -> str:
    """Return the note for a cluster with too few managers to keep a quorum while these nodes restart, or an empty string."""
    voters = state.voters
    if len(voters) >= FAULT_TOLERANT_VOTERS_MIN or not any(voter.id in node_ids for voter in voters):
        return ""
    subject = "its only manager" if len(voters) == 1 else "either of its two managers"
    return f"the cluster accepts no changes and replaces no tasks while {subject} restarts; three managers avoid this"


def find_return_obstacle(state: ClusterState | None, node_id: str, status: DaemonStatus | None) -> str:
    """Return why a restarted node is not back yet. `status` must have been read after `state`."""
    if status is None:
        return "its daemon does not respond"
    if status.is_locked:
        return "the manager is locked"
    if not status.is_ready:
        return status.state
    if state is None:
        return NO_LEADER
    node = state.find_node(node_id)
    if node is None:
        return "the node is no longer in the cluster"
    leader_index = max((other.applied_index for other in state.nodes if other.is_leader), default=0)
    if node.is_voter and (status.has_lost_writes or status.applied_index < leader_index):
        return "the manager has not caught up with the leader"
    return _find_problem(node)


def find_service_obstacle(before: Sequence[ServiceState], now: Sequence[ServiceState]) -> str:
    """Name the services that have fewer ready tasks than before, unless they were scaled down or were failing anyway."""
    expected = {service.name: service.ready for service in before if not service.keeps_failing}
    return describe_services([it for it in now if it.ready < min(expected.get(it.name, 0), it.desired)])


def list_degraded_services(baseline: Sequence[ServiceState], now: Sequence[ServiceState]) -> list[ServiceState]:
    """Return the unhealthy services, except those that were at least as broken in the baseline."""
    broken = {service.name: service for service in baseline if not service.is_healthy}

    def was_as_broken(service: ServiceState) -> bool:
        before = broken.get(service.name)
        return before is not None and not find_service_obstacle([before], [service])

    return [service for service in now if not service.is_healthy and not was_as_broken(service)]


def describe_services(unhealthy: Sequence[ServiceState]) -> str:
    """Say what is wrong with each of these services."""
    return ", ".join(
        f"service {it.name} has {it.ready} of {it.desired} tasks ready"
        if it.ready < it.desired
        else f"service {it.name} keeps failing"
        for it in unhealthy
    )
