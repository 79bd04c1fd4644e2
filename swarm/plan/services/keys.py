"""Defines the planners' keys. A key identifies a service, one of its slots, a node, or everything.

Keys keep the amount of work proportional to the change. A failed task replans one slot of its service (`SERVICE/SLOT`).
A lost node replans the slots it held (`@NODE`). Only a change to the service itself replans all of it (`SERVICE`).
`SERVICE/all` replans the whole service and discards its cached state, and `SERVICE/next` resumes work that one call
could not finish.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TypeAlias

from swarm.classes import frozen
from swarm.model.ids import NodeId, ServiceId, Slot
from swarm.model.objects import Task
from swarm.model.specs import ReplicatedJob
from swarm.model.store.view import StoreView

SlotId: TypeAlias = str
"""A slot's identifier: its number, or `@NODE` if the service runs one task on every node."""
ALL_SERVICES_KEY = "*"
"""The key for all services, used after a change to a cluster setting that they depend on."""
SERVICE_ITSELF_SLOT = ""
"""The pseudo-slot that refers to the service itself."""
FULL_RESCAN_SLOT = "all"
"""The pseudo-slot that requests a rescan of the whole service from scratch."""
RESUME_SLOT = "next"
"""The pseudo-slot that resumes the work in progress on a service."""
NODE_KEY_PREFIX = "@"
"""The prefix of a node's key, and of the ID of that node's slot in a global service."""
_SLOT_SEPARATOR = "/"


@frozen
class PlanKey:
    """A parsed planner key. Exactly one of `everything`, `node` and `service` is set; `slot` is used only with `service`."""

    service: ServiceId | None = None
    slot: SlotId = SERVICE_ITSELF_SLOT
    node: NodeId | None = None
    everything: bool = False


def get_slot_id(task: Task) -> SlotId:
    """Return the ID of the task's slot.

    If the task's slot number is 0, the ID is based on the task's node. The task alone does not show whether 0 is a real
    slot number; only the service's mode does.
    """
    return str(task.slot) if task.slot else f"{NODE_KEY_PREFIX}{task.node_id}"


def list_slot_tasks(view: StoreView, service_id: ServiceId, slot_id: SlotId) -> Collection[Task]:
    """Return the slot's tasks, oldest first."""
    slots = view.slots_of_service(service_id)
    if not slot_id.startswith(NODE_KEY_PREFIX):
        return slots.get(Slot(int(slot_id)), ())
    service, node_id = view.service(service_id), NodeId(slot_id[1:])
    # A replicated job has a real slot 0, although `get_slot_id` names it by the task's node.
    if not node_id or (service is not None and isinstance(service.spec.mode, ReplicatedJob)):
        return slots.get(Slot(0), ())
    tasks = [task for task in view.tasks_of_node(node_id) if task.service_id == service_id and task.one_off is None]
    return sorted(tasks, key=lambda task: task.created_at)


def make_slot_key(service_id: ServiceId, slot: object) -> str:
    """Return the planner key for a slot or pseudo-slot of a service."""
    return f"{service_id}{_SLOT_SEPARATOR}{slot}" if slot != SERVICE_ITSELF_SLOT else service_id


def make_node_key(node_id: NodeId) -> str:
    """Return the planner key that covers everything affected by a node's state."""
    return f"{NODE_KEY_PREFIX}{node_id}"


def parse_plan_key(text: str) -> PlanKey:
    if text == ALL_SERVICES_KEY:
        return PlanKey(everything=True)
    if text.startswith(NODE_KEY_PREFIX):
        return PlanKey(node=NodeId(text[1:]))
    service, _, slot = text.partition(_SLOT_SEPARATOR)
    return PlanKey(service=ServiceId(service), slot=slot)
