"""Lists the secrets, configs and networks that a service's tasks reference, by store key.

The store refuses a revision that references a missing object, and refuses to remove an object that a service still
needs. See `validator.py`.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen

from swarm.model.changes import Kind
from swarm.model.objects import StoreObject, make_network_key, make_reference_key
from swarm.model.specs import TaskSpec
from swarm.model.store.view import StoreView


@frozen
class ObjectReference:
    """A reference from a task spec to a secret, config or network."""

    kind: Kind
    id: str
    text: str
    """A description for messages, such as `version 3 of secret db-password` or `network backend`."""


def list_references(task: TaskSpec) -> list[ObjectReference]:
    """Return all secrets, configs and networks that tasks of this spec need."""
    return [
        *[
            ObjectReference(Kind.FILE, make_reference_key(use), f"version {use.number} of {use.kind.value} {use.name}")
            for use in task.files
        ],
        *[ObjectReference(Kind.NETWORK, make_network_key(use.name), f"network {use.name}") for use in task.networks],
    ]


def find_missing_references(view: StoreView, task: TaskSpec) -> list[ObjectReference]:
    """Return the referenced objects that no longer exist. If there are any, no revision can be created from this spec."""
    find: dict[Kind, Callable[[str], StoreObject | None]] = {
        Kind.FILE: view.files.find,
        Kind.NETWORK: view.networks.find,
    }
    return [reference for reference in list_references(task) if find[reference.kind](reference.id) is None]
