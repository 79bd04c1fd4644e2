"""Checks what every machine's packet tables hold for published ports, once the faults are healed.

The expected content is computed from all stored tasks each time, and shares nothing with the code that it checks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from swarm.model.ids import NodeId, NodeNumber
from swarm.model.objects import Task
from swarm.model.specs import Port
from swarm.model.states import PublishMode, TaskState
from swarm.model.store.store import Store
from swarm.plan.published_ports.elements import DROP, Map
from swarm.testing.doubles.data_plane import MemoryDataPlane


def wrong_ports(store: Store, planes: Mapping[NodeId, MemoryDataPlane]) -> str:
    """The first port that leads elsewhere than to its tasks on one of these machines (by node id). Empty if none
    does."""
    behind = _behind(store)
    for node_id, plane in planes.items():
        node = store.node(node_id)
        if node is None:
            continue
        if not behind:
            if plane.place is not None:
                return f"node {node_id} serves published ports, and there are none"
            continue
        if plane.place is None and not any(behind.values()):
            continue  # ports without running tasks need no tables
        if plane.place is None or plane.place.me != node.number:
            return f"node {node_id} has number {node.number}, and serves published ports as {plane.place}"
        for port, tasks in behind.items():
            wanted, found = _wanted(store, node.number, port, tasks), _places(plane, port)
            if found != wanted:
                return f"port {port} leads to {dict(found)} on node {node_id}, and is to lead to {dict(wanted)}"
    return ""


def _behind(store: Store) -> dict[int, list[tuple[Task, Port]]]:
    """The tasks behind each port that is published on every node."""
    ports = [port for service in store.services() for port in service.spec.ports if port.mode is PublishMode.INGRESS]
    found: dict[int, list[tuple[Task, Port]]] = {port.published: [] for port in ports}
    for task in store.tasks():
        spec = store.spec_of(task)
        for port in () if spec is None else spec.ports:
            if port.mode is PublishMode.INGRESS and task.is_live and task.status.state is TaskState.RUNNING:
                found[port.published].append((task, port))
    return found


def _wanted(store: Store, me: NodeNumber, port: int, tasks: list[tuple[Task, Port]]) -> Counter[str]:
    """Where the node leads to: its own tasks, and once for each other task its node, as this one sees it."""
    places: Counter[str] = Counter()
    for task, published in tasks:
        node = store.node(task.node_id)
        assert node is not None, "a running task has a node"
        if node.number == me:
            places[f"{task.status.published_at or f'10.127.{me}.{me}'} . {published.target}"] += 1
        else:
            places[f"10.127.{node.number}.{me} . {port}"] += 1
    return places


def _places(plane: MemoryDataPlane, port: int) -> Counter[str]:
    """Where packets to the port are led, as the rules do it: the verdict says how many of the places count."""
    verdict = plane.content.get((Map.PORTS, f"tcp . {port}"), DROP)
    if verdict == DROP:
        return Counter()
    picked = range(int(verdict.rpartition("-")[2]))
    return Counter(plane.content.get((Map.TASKS, f"tcp . {port} . {0x420000 + at:#x}"), "nowhere") for at in picked)
