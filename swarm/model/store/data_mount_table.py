"""Holds the data mounts that nodes have reported. Readers access it as `StoreView.data_mounts`; only the store changes it."""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.ids import NodeId, Slot
from swarm.model.volumes.inventory import DataMount


class DataMountTable:
    """The table of data mounts, indexed by service, slot, source and node. Every list is sorted by ID."""

    __slots__ = ("_index", "_mounts")

    def __init__(self) -> None:
        self._mounts: dict[str, DataMount] = {}
        self._index: dict[tuple[object, ...], set[str]] = {}

    def find(self, id: str) -> DataMount | None:
        """Return the record with this ID, or None."""
        return self._mounts.get(id)

    def all(self) -> Collection[DataMount]:
        """Return a live view of all records, in order of creation."""
        return self._mounts.values()

    def list_for_service(self, name: str) -> list[DataMount]:
        """Return the records of the current and former services with this name, ignoring case."""
        return self._list("service", name.casefold())

    def list_for_slot(self, service_name: str, slot: Slot) -> list[DataMount]:
        """Return the records of one slot, on all nodes and at all mount points that it has had."""
        return self._list("slot", service_name.casefold(), slot)

    def list_for_slot_on_node(self, service_name: str, slot: Slot, node_id: NodeId) -> list[DataMount]:
        """Return one node's records of a slot. All tasks of a global service have the same slot."""
        return self._list("slot", service_name.casefold(), slot, node_id)

    def list_for_source(self, source: str) -> list[DataMount]:
        """Return the records of a volume name or a normalized host path, on all nodes."""
        return self._list("source", source)

    def list_for_node(self, node_id: NodeId) -> list[DataMount]:
        return self._list("node", node_id)

    def _list(self, *key: object) -> list[DataMount]:
        return [self._mounts[id] for id in sorted(self._index.get(key, ()))]

    def put(self, before: DataMount | None, after: DataMount | None) -> None:
        """Insert, replace or remove a record. The indexed fields are part of the ID, so a replacement keeps them."""
        if after is not None:
            id = after.id
            self._mounts[id] = after
            for key in _list_index_keys(after):
                self._index.setdefault(key, set()).add(id)
        elif before is not None:
            del self._mounts[before.id]
            for key in _list_index_keys(before):
                self._index[key].remove(before.id)
                if not self._index[key]:
                    del self._index[key]


def _list_index_keys(mount: DataMount) -> list[tuple[object, ...]]:
    service = mount.service_name.casefold()
    return [
        ("service", service),
        ("slot", service, mount.slot),
        ("slot", service, mount.slot, mount.node_id),
        ("source", mount.source),
        ("node", mount.node_id),
    ]
