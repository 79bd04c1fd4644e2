"""Authorizes the revisions in a transaction, whichever request created them. Pure."""

from __future__ import annotations

from swarm.model.changes import Group
from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView


def authorize_changes(view: StoreView, group: Group, author: NodeId) -> Group:
    """Return the transaction as it is to be committed."""
    return group
