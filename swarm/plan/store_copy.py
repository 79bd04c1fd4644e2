"""Copies the store, so that a dry run can apply changes without touching the real state."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from swarm.model.ids import Version
from swarm.model.objects import StoreObject
from swarm.model.store.store import Store
from swarm.model.store.tables import StoreTables
from swarm.plan.slices import ITEMS_PER_SLICE, Slices


def build_store_copy(objects: Iterable[StoreObject], version: Version) -> Slices[Store]:
    """Build a separate store from a dump of objects, in slices."""
    store, tables, remaining = Store(), StoreTables(), iter(objects)
    while piece := list(islice(remaining, ITEMS_PER_SLICE)):
        tables.load(piece)
        yield
    store.replace(tables, version)
    return store
