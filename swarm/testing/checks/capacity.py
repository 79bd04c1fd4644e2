"""Computes which nodes have room for a task and which are overfull, in a simple way that serves to check the scheduler.

Nothing is cached or shared with the scheduler: all sums are computed from the tasks' specs each time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import TypeAlias

from swarm.model.objects import Node, Task
from swarm.model.published_ports import node_ports
from swarm.model.specs import GenericResource, ServiceSpec
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.store import Store

Held: TypeAlias = "Counter[tuple[str, str]]"
"""Amounts by kind and name: ("cpu", ""), ("memory", ""), ("generic", KIND), ("port", NUMBER), ("item", KIND/ITEM)."""
ONE_OF_EACH = ("port", "item")


def meets(node: Node, constraints: Iterable[str]) -> bool:
    """Whether a node's labels meet constraints of the form `node.labels.NAME==VALUE` or `!=`."""
    for constraint in constraints:
        name, equal, value = constraint.partition("!=" if "!=" in constraint else "==")
        wanted = equal == "=="
        if (node.spec.labels.get(name.strip().removeprefix("node.labels.")) == value.strip()) is not wanted:
            return False
    return True


def overfull(store: Store, node: Node) -> str:
    """The resources of which the node's tasks hold more than it has; empty if there is room for all."""
    return _beyond(_held(store, filter(_holds, store.tasks_of_node(node.id))), node)


def crowded(store: Store, task: Task) -> bool:
    """Whether the task's node has more tasks of its service than the spec allows."""
    spec = store.spec_of(task)
    return spec is not None and 0 < spec.task.placement.max_replicas < 1 + _beside(store, task, task.node_id)


def _beside(store: Store, task: Task, node_id: str) -> int:
    """Number of other tasks of the service that are meant to run on the node."""
    others = (one for one in store.tasks_of_service(task.service_id) if one.node_id == node_id and one.id != task.id)
    return sum(one.is_live and _holds(one) for one in others)


def fits(store: Store, task: Task, node: Node) -> bool:
    """Whether the node could take the task now."""
    spec = store.spec_of(task)
    if spec is None or node.status.state is not NodeState.READY or node.spec.availability is not Availability.ACTIVE:
        return False
    if task.node_id not in ("", node.id) or not meets(node, spec.task.placement.constraints):
        return False
    if 0 < spec.task.placement.max_replicas <= _beside(store, task, node.id):
        return False
    others = (one for one in store.tasks_of_node(node.id) if one.id != task.id)
    return not _beyond(_held(store, filter(_holds, others)) + _wanted(spec), node)


def _holds(task: Task) -> bool:
    return TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING


def _held(store: Store, tasks: Iterable[Task]) -> Held:
    held: Held = Counter()
    for task in tasks:
        spec = store.spec_of(task)
        if spec is not None:
            held += _wanted(spec)
        held.update(("item", f"{one.kind}/{item}") for one in task.generic for item in one.items)
    return held


def _wanted(spec: ServiceSpec) -> Held:
    reserved = spec.task.resources.reservations
    wanted: Held = Counter({("cpu", ""): reserved.nano_cpus, ("memory", ""): reserved.memory_bytes})
    for one in reserved.generic:
        wanted["generic", one.kind] += one.amount
    wanted.update({("port", str(number)) for _, number in node_ports(spec)})
    return wanted


def _beyond(held: Held, node: Node) -> str:
    present = node.description.resources
    has = Counter({("cpu", ""): present.nano_cpus, ("memory", ""): present.memory_bytes})
    has.update({("generic", one.kind): _amount(one) for one in present.generic})
    over = [key for key, amount in held.items() if amount > (1 if key[0] in ONE_OF_EACH else has[key])]
    return ", ".join(f"{' '.join(key).strip()} {held[key]}" for key in sorted(over))


def _amount(one: GenericResource) -> int:
    return len(one.items) or one.amount
