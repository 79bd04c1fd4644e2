"""What a service's tasks need from the cluster: secrets, configs and networks, each by its store key.

The store refuses a revision that needs a missing one, and refuses to remove one that a service still needs: see
`validator.py`.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen

from swarm.model.changes import Kind
from swarm.model.objects import StoreObject, network_key, used_key
from swarm.model.specs import TaskSpec
from swarm.model.store.view import StoreView


@frozen
class Reference:
    """One object that tasks need."""

    kind: Kind
    id: str
    text: str
    """`version 3 of secret db-password`, `network backend`."""


def references(task: TaskSpec) -> list[Reference]:
    """Everything that tasks of this spec need."""
    return [
        *[
            Reference(Kind.FILE, used_key(use), f"version {use.number} of {use.kind.value} {use.name}")
            for use in task.files
        ],
        *[Reference(Kind.NETWORK, network_key(use.name), f"network {use.name}") for use in task.networks],
    ]


def missing(view: StoreView, task: TaskSpec) -> list[Reference]:
    """The needed objects that no longer exist. If there are any, no revision can be created from this spec."""
    find: dict[Kind, Callable[[str], StoreObject | None]] = {
        Kind.FILE: view.files.find,
        Kind.NETWORK: view.networks.find,
    }
    return [it for it in references(task) if find[it.kind](it.id) is None]
