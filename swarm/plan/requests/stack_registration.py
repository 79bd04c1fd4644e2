"""Records who created a stack, regardless of which request created its first object. Pure."""

from __future__ import annotations

from swarm.model.changes import Create, Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ClusterFile, Network, Service
from swarm.model.stacks import Stack
from swarm.model.store.view import StoreView


def register_new_stacks(view: StoreView, transaction: Transaction, author: str, now: Instant) -> Transaction:
    """Return the transaction, extended by a `Stack` for each stack label that the transaction introduces.

    `docker stack deploy` and `svc create --label` create stacks without a release, and their creator must be on record
    from the first object on.
    """
    objects = [change.object for change in transaction if isinstance(change, Create | Update)]
    labels = {_get_stack_label(written) for written in objects if isinstance(written, Service | Network | ClusterFile)}
    labels -= {"", *(written.name for written in objects if isinstance(written, Stack))}
    new = [name for name in sorted(labels) if view.stacks.get(name) is None and not has_labeled_objects(view, name)]
    if not new or not view.versions.supports(Feature.RELEASES):  # such a stack is adopted after the upgrade
        return transaction
    return (*transaction, *(Create(Stack(name, author, now)) for name in new))


def has_labeled_objects(view: StoreView, stack: str) -> bool:
    """Return True if a service, network, secret or config refers to the stack."""
    others: tuple[Network | ClusterFile, ...] = (*view.networks.all(), *view.files.all())
    return bool(view.stacks.list_services(stack)) or any(_get_stack_label(other) == stack for other in others)


def _get_stack_label(member: Service | Network | ClusterFile) -> str:
    return (member.spec.labels if isinstance(member, Service) else member.labels).get(STACK_LABEL, "")
