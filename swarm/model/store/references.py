"""Lists the secrets, configs and networks that a service references, by store key.

The store refuses a revision that references a missing object, and refuses to remove an object that a service still
needs. See `validator.py`.
"""

from __future__ import annotations

from collections.abc import Callable

from swarm.classes import frozen
from swarm.model.changes import Kind
from swarm.model.cluster_files import list_used_files
from swarm.model.objects import StoreObject, make_network_key, make_reference_key
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView


@frozen
class ObjectReference:
    """A reference from a service spec to a secret, config or network."""

    kind: Kind
    id: str
    text: str
    """A description for messages, such as `version 3 of secret db-password` or `network backend`."""


def list_references(spec: ServiceSpec) -> list[ObjectReference]:
    """Return all secrets, configs and networks that the tasks and routes of this spec need."""
    return [
        *[
            ObjectReference(Kind.FILE, make_reference_key(use), f"version {use.number} of {use.kind.value} {use.name}")
            for use in list_used_files(spec)
        ],
        *[
            ObjectReference(Kind.NETWORK, make_network_key(use.name), f"network {use.name}")
            for use in spec.task.networks
        ],
    ]


def find_missing_references(view: StoreView, spec: ServiceSpec) -> list[ObjectReference]:
    """Return the referenced objects that no longer exist. If there are any, no revision can be created from this spec."""
    find: dict[Kind, Callable[[str], StoreObject | None]] = {
        Kind.FILE: view.files.find,
        Kind.NETWORK: view.networks.find,
    }
    return [reference for reference in list_references(spec) if find[reference.kind](reference.id) is None]
