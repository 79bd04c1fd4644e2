"""Checks every host's nftables entries for published ports, once the faults are healed.

The expected entries are recomputed from all stored tasks each time. No code is shared with the routing mesh under test.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from swarm.model.ids import NodeId, NodeNumber
from swarm.model.objects import Task
from swarm.model.specs import Port
from swarm.model.states import PublishMode, TaskState
from swarm.model.store.store import Store
from swarm.plan.published_ports.elements import DROP_VERDICT, NftMap
from swarm.testing.doubles.data_plane import MemoryDataPlane


def find_misrouted_port(store: Store, planes: Mapping[NodeId, MemoryDataPlane]) -> str:
    """Describe the first published or hidden port that does not route to exactly its tasks, or return "" if all are correct.

    `planes` holds the data plane of each host to check, by node ID.
    """
    hidden = _list_hidden_backends(store)
    behind = hidden | _list_backends(store)
    for node_id, plane in planes.items():
        node = store.node(node_id)
        if node is None:
            continue
        if not behind:
            if plane.place is not None:
                return f"node {node_id} has routing mesh rules although no port is published"
            continue
        if plane.place is None and not any(behind.values()):
            continue  # ports without running tasks need no tables
        if plane.place is None or plane.place.me != node.number:
            return f"node {node_id} has node number {node.number}, but its routing mesh is configured as {plane.place}"
        for (name, key), value in plane.content.items():
            if name is NftMap.CHOICES and not _is_chosen_task_running(
                store, node.number, int(key.split(" . ")[1]), value
            ):
                return f"a proxy on node {node_id} can choose {value}, where no task runs"
        for port, tasks in behind.items():
            if port in hidden and (NftMap.PORTS, f"tcp . {port}") in plane.content:
                return f"hidden port {port} is published on node {node_id}"
            expected, actual = (
                _count_expected_targets(store, node.number, port, tasks),
                _count_actual_targets(plane, NftMap.HIDDEN if port in hidden else NftMap.PORTS, port),
            )
            if actual != expected:
                return f"port {port} on node {node_id} routes to {dict(actual)}, expected {dict(expected)}"
    return ""


def _is_chosen_task_running(store: Store, local_node_number: NodeNumber, port: int, destination: str) -> bool:
    """Return True if the destination leads to a running task with the hidden port. The task may be stopping."""
    tasks = [
        (task, Port(route.port, port))
        for task in store.tasks()
        if task.status.state is TaskState.RUNNING and store.node(task.node_id) and (spec := store.spec_of(task))
        for route in spec.routes
        if route.hidden_port == port
    ]
    return destination in _count_expected_targets(store, local_node_number, port, tasks)


def _list_backends(store: Store) -> dict[int, list[tuple[Task, Port]]]:
    """Return the running tasks behind each port that is published in ingress mode."""
    ports = [port for service in store.services() for port in service.spec.ports if port.mode is PublishMode.INGRESS]
    backends: dict[int, list[tuple[Task, Port]]] = {port.published: [] for port in ports}
    for task in store.tasks():
        spec = store.spec_of(task)
        for port in () if spec is None else spec.ports:
            if port.mode is PublishMode.INGRESS and task.is_up and not task.status.is_unhealthy:
                backends[port.published].append((task, port))
    return backends


def _list_hidden_backends(store: Store) -> dict[int, list[tuple[Task, Port]]]:
    """Return the running tasks behind each route's hidden port, by port number. A task is behind the ports of the
    routes in its own revision's spec, which may differ from the service's current spec.
    """
    routes = [route for service in store.services() for route in service.spec.routes]
    backends: dict[int, list[tuple[Task, Port]]] = {route.hidden_port: [] for route in routes if route.hidden_port}
    for task in store.tasks():
        spec = store.spec_of(task)
        if spec is not None and task.is_up and not task.status.is_unhealthy:
            for number, target in {route.hidden_port: route.port for route in spec.routes if route.hidden_port}.items():
                backends.setdefault(number, []).append((task, Port(target, number)))
    return {number: [it for it in tasks if _is_ready_at(*it)] or tasks for number, tasks in backends.items()}


def _is_ready_at(task: Task, port: Port) -> bool:
    readiness = task.status.readiness
    return readiness is None or not (readiness.trial_since or port.target in readiness.closed_ports)


def _count_expected_targets(
    store: Store, local_node_number: NodeNumber, port: int, tasks: list[tuple[Task, Port]]
) -> Counter[str]:
    """Count the targets that the local node should route a published port to. A local task is a target itself; for a
    remote task, the target is the address of the task's node.
    """
    targets: Counter[str] = Counter()
    for task, published in tasks:
        node = store.node(task.node_id)
        assert node is not None, "a running task must have a node"
        if node.number == local_node_number:
            targets[
                f"{task.status.published_at or f'10.127.{local_node_number}.{local_node_number}'} . {published.target}"
            ] += 1
        else:
            targets[f"10.127.{node.number}.{local_node_number} . {port}"] += 1
    return targets


def _count_actual_targets(data_plane: MemoryDataPlane, verdicts: NftMap, port: int) -> Counter[str]:
    """Count the targets that the nftables rules route a published port to. The port's nftables verdict encodes how many
    entries of the task map are in use.
    """
    verdict = data_plane.content.get((verdicts, f"tcp . {port}"), DROP_VERDICT)
    if verdict == DROP_VERDICT:
        return Counter()
    picked = range(int(verdict.rpartition("-")[2]))
    return Counter(
        data_plane.content.get((NftMap.TASKS, f"tcp . {port} . {0x420000 + index:#x}"), "nowhere") for index in picked
    )
