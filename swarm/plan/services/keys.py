"""Keys of the planners. A key names a service, one of its slots, a node, or everything.

The keys let the work match the size of the change. One failed task plans one slot of its service (`SERVICE/SLOT`). One
lost node plans the slots that it held (`@NODE`). Only a change of the service itself plans all of it (`SERVICE`).
`SERVICE/all` plans the whole service and ignores what is remembered about it; `SERVICE/next` continues work that one
call could not finish.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TypeAlias

from attrs import frozen

from swarm.model.ids import NodeId, ServiceId, Slot
from swarm.model.objects import Task
from swarm.model.specs import ReplicatedJob
from swarm.model.store.view import StoreView

SlotId: TypeAlias = str
"""A slot's number, or `@NODE` if the service has one task on every node."""
EVERYTHING = "*"
"""All services, after a change of a cluster setting that they depend on."""
ITSELF = ""
"""In place of a slot: the service."""
ALL = "all"
"""In place of a slot: the whole service, to be examined from scratch."""
NEXT = "next"
"""In place of a slot: work in progress, to be continued."""
ON_NODE = "@"
"""Begins the key of a node, and the name of its slot in a service."""
_SLOT = "/"


@frozen
class PlanKey:
    """A parsed key. Exactly one of `everything`, `node` and `service` is set; `slot` may go with `service`."""

    service: ServiceId | None = None
    slot: SlotId = ITSELF
    node: NodeId | None = None
    everything: bool = False


def slot_id_of(task: Task) -> SlotId:
    """The task's slot. Only the service's mode says whether number 0 is a real slot, so this names the node instead."""
    return str(task.slot) if task.slot else f"{ON_NODE}{task.node_id}"


def tasks_of(view: StoreView, service_id: ServiceId, slot_id: SlotId) -> Collection[Task]:
    """The slot's tasks, oldest first."""
    slots = view.slots_of_service(service_id)
    if not slot_id.startswith(ON_NODE):
        return slots.get(Slot(int(slot_id)), ())
    service, node_id = view.service(service_id), NodeId(slot_id[1:])
    if not node_id or (service is not None and isinstance(service.spec.mode, ReplicatedJob)):
        return slots.get(Slot(0), ())
    tasks = [task for task in view.tasks_of_node(node_id) if task.service_id == service_id]
    return sorted(tasks, key=lambda task: task.created_at)


def slot_key(service_id: ServiceId, slot: object) -> str:
    """The key of one slot, or of what stands in its place."""
    return f"{service_id}{_SLOT}{slot}" if slot != ITSELF else service_id


def node_key(node_id: NodeId) -> str:
    """The key of everything that a node's state affects."""
    return f"{ON_NODE}{node_id}"


def parse_key(text: str) -> PlanKey:
    if text == EVERYTHING:
        return PlanKey(everything=True)
    if text.startswith(ON_NODE):
        return PlanKey(node=NodeId(text[1:]))
    service, _, slot = text.partition(_SLOT)
    return PlanKey(service=ServiceId(service), slot=slot)
