"""Reads the state of a cluster from the JSON that a server's own `swarm` command prints. Pure.

That command may be the last release's, so every key that it lacks has a default here. The parsers raise `KeyError`,
`TypeError` or `ValueError` for any other document.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from swarm.classes import frozen
from swarm.plan.volumes.reboots import find_reboot_mark

_SHORT_ID_LENGTH = 6


@frozen
class DaemonStatus:
    """A daemon's own report, from `swarm status`."""

    node_id: str
    cluster_id: str
    is_manager: bool = False
    state: str = "ready"
    is_locked: bool = False
    has_leader: bool = False
    has_lost_writes: bool = False
    applied_index: int = 0
    learners: frozenset[str] = frozenset()
    """The IDs of the managers that do not vote yet."""
    pid: int = 0
    protocol: int = 0
    """The protocol version that the daemon advertises, or 0 if it is too old to say."""
    program_protocol: int = 0
    """The protocol version that the daemon would advertise without a hold, or 0 if it does not know holds."""
    version: str = ""
    """The daemon's release, such as `0.2.0`."""
    backup_operations: tuple[str, ...] | None = None
    """The kinds of the backup operations that the daemon is running, or None if it is too old to say."""

    @property
    def is_ready(self) -> bool:
        """Whether this process of the daemon has a session with the leader."""
        return self.state == "ready"


@frozen
class ClusterNode:
    """A node as the leader sees it."""

    id: str
    name: str
    """The host name, with part of the ID if another node has the same host name."""
    is_ready: bool = True
    is_manager: bool = False
    is_voter: bool = False
    is_leader: bool = False
    is_reachable: bool = False
    applied_index: int = 0
    lag: int = 0
    protocol: int = 0
    availability: str = "active"
    reboot_announced_at: int | None = None
    """The time in `swarm.reboot`, by the node's clock."""
    is_going_down: bool = False
    """Whether its machine is shutting down. Only the machine can tell."""

    @property
    def is_absent(self) -> bool:
        """Whether the cluster is already doing without the node."""
        return not self.is_ready and not self.is_reachable


@frozen
class ClusterState:
    """The nodes of a cluster that has a leader, in the order in which they joined."""

    nodes: tuple[ClusterNode, ...]

    @property
    def voters(self) -> tuple[ClusterNode, ...]:
        return tuple(node for node in self.nodes if node.is_voter)

    def find_node(self, node_id: str) -> ClusterNode | None:
        return next((node for node in self.nodes if node.id == node_id), None)


@frozen
class ServiceState:
    """The task counts of a service that is not a job."""

    name: str
    desired: int
    ready: int
    """The tasks that run and serve their routes, or that have completed for good."""
    keeps_failing: bool = False
    is_updating: bool = False

    @property
    def is_healthy(self) -> bool:
        return self.ready >= self.desired and not (self.keeps_failing and self.desired)


def parse_status(document: Any) -> DaemonStatus:
    """Parse the output of `swarm status`."""
    operations = document.get("backup_operations")
    return DaemonStatus(
        node_id=document["node_id"],
        cluster_id=document["cluster_id"],
        is_manager=document["role"] == "manager",
        state=document["state"],
        is_locked=document["is_locked"],
        has_leader=bool(document["leader"]),
        has_lost_writes=document["has_lost"],
        applied_index=document["applied_index"],
        learners=frozenset(member["node_id"] for member in document["members"] if member["learner"]),
        pid=document["pid"],
        protocol=document.get("protocol_version", 0),
        program_protocol=document.get("program_protocol_version", 0),
        version=document.get("version", ""),
        backup_operations=None if operations is None else tuple(operations),
    )


def parse_nodes(document: Any, learners: frozenset[str]) -> ClusterState:
    """Parse the output of `swarm node ls`, which shows a manager that does not vote yet like any other."""
    hostnames = Counter(view["node"]["description"]["hostname"] for view in document)
    nodes = []
    for view in document:
        node = view["node"]
        hostname = node["description"]["hostname"]
        name = hostname if hostnames[hostname] == 1 else f"{hostname} ({node['id'][:_SHORT_ID_LENGTH]})"
        mark = find_reboot_mark(node["spec"]["labels"])
        nodes.append(
            ClusterNode(
                id=node["id"],
                name=name if hostname else node["id"],
                is_ready=node["status"]["state"] == "ready",
                is_manager=node["role"] == "manager",
                is_voter=view["reachable"] is not None and node["id"] not in learners,
                is_leader=view["leader"],
                is_reachable=bool(view["reachable"]),
                applied_index=view["applied_index"],
                lag=view["lag"],
                protocol=node["description"]["version"],
                availability=node["spec"]["availability"],
                reboot_announced_at=None if mark is None else mark.at,
            )
        )
    return ClusterState(tuple(nodes))


def parse_services(services: Any, tasks: Any) -> tuple[ServiceState, ...]:
    """Parse the output of `swarm svc ls` and `swarm task ls`.

    If a service has an unready task, its ready tasks are counted from the task list. The leader's count of running
    tasks would be too high: it includes tasks that do not serve their routes, and before protocol 14 also unhealthy
    ones.
    """
    running = [view["task"] for view in tasks if _is_running_replica(view)]
    degraded = {task["service_id"] for task in running if _is_unready(task["status"])}
    ready = Counter(task["service_id"] for task in running if not _is_unready(task["status"]))
    return tuple(
        ServiceState(
            name=view["service"]["spec"]["name"],
            desired=view["desired"],
            ready=view["completed"] + (ready[id] if (id := view["service"]["id"]) in degraded else view["running"]),
            keeps_failing=view["keeps_failing"],
            is_updating=(view["service"]["update_status"] or {}).get("state") in ("updating", "rollback_started"),
        )
        for view in services
        if not view["service"]["spec"]["mode"]["type"].endswith("-job")
    )


def _is_running_replica(view: Any) -> bool:
    task = view["task"]
    return task["status"]["state"] == task["desired"] == "running" and not (view["is_node_down"] or task.get("one_off"))


def _is_unready(status: Any) -> bool:
    readiness, member = status.get("readiness"), status.get("member")
    if member and not member["is_ready"]:
        return True
    return bool(status.get("is_withdrawn") or (readiness and (readiness["closed_ports"] or readiness["trial_since"])))


def has_running_release(history: Any) -> bool:
    """Return True if `swarm stack history` lists a release that has not ended."""
    return any(release["result"] == "running" for release in history)


def describe_transfers(volumes: Any, node_id: str) -> Iterator[str]:
    """Name the moves, restores and backups in `swarm volume ls` that a restart of the node would interrupt."""
    for view in volumes:
        volume = view["volume"]
        move = volume["move"]
        homes = [home for home in volume["homes"] if home["node_id"] == node_id]
        if move and node_id in (move["source"], move["target"]):
            yield f"the move of volume {volume['name']}"
        elif any(
            (home["promotion"] or {}).get("source") == "staged" and not home["promotion"]["error"] for home in homes
        ):
            yield f"the restore of volume {volume['name']}"
        elif homes and any(backup["is_running"] for backup in view["backups"]):
            yield f"the backup of volume {volume['name']}"
