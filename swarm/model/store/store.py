"""The replicated store: applies committed groups of changes, with the same result on every member.

Each group is applied as a whole or not at all. It is first checked, then stored (`validator.py`). Nothing is written until
its last change has passed, so a refusal leaves no trace and nothing has to be undone. The changes that arrive by the
hundred thousand (a new task, `Assign` or `Advance` alone in their group) take a faster path without an overlay. Only
committed entries may reach `apply`. Nothing here reads a clock or draws a random number, and no group's content raises
an exception.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import cast

from swarm.model.changes import Advance, Assign, Create, Group, GroupResult, Kind
from swarm.model.codec.construct import constructor_of
from swarm.model.events import Event
from swarm.model.ids import Version
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision, Service, StoreObject, Task, Volume
from swarm.model.store.tables import Tables
from swarm.model.store.task_changes import advanced, assigned, judge_assign, judge_task, with_version
from swarm.model.store.validator import Judge, Refused, kind_of
from swarm.model.volumes.csi import DriverVolume

__all__ = ["Store", "kind_of"]

_TASK = Kind.TASK
_new_event = constructor_of(Event)


class Store(Tables):
    """The tables with `apply`. Also the `view.StoreView` of its own present state."""

    __slots__ = ()

    def apply(self, groups: Sequence[Group], index: Version) -> tuple[list[GroupResult], list[Event]]:
        """Apply one committed entry. Returns a result for each group, and an event for each changed object, in order.

        `index` is the entry's Raft index, and becomes the version of every changed object. It must be higher than the
        last one. Raises `ValueError` otherwise, since an entry must not be applied twice.
        """
        if index <= self._version:
            raise ValueError(f"entry {index} is applied after entry {self._version}")
        self._version = index
        results: list[GroupResult] = []
        events: list[Event] = []
        for group in groups:
            change = group[0] if len(group) == 1 else None
            # The types are final: an identity test is cheaper than a match, and this loop runs 200,000 times a second.
            if type(change) is Assign:
                results.append(self._assign(change, index, events))
            elif type(change) is Advance:
                self._advance(change, index, events)
                results.append(None)
            elif type(change) is Create and type(change.object) is Task:
                results.append(self._create_task(change.object, index, events))
            else:
                results.append(self._apply_group(group, index, events))
        return results, events

    def restore(self, objects: Iterable[StoreObject], index: Version) -> list[Event]:
        """Replace all content with a dump made at `index`. The events describe the differences."""
        tables = Tables()
        tables.load(objects)
        before = {(kind_of(it), it.id): it for it in self.dump()}
        events: list[Event] = []
        for after in tables.dump():
            kind = kind_of(after)
            old = before.pop((kind, after.id), None)
            if old != after:
                events.append(_new_event(kind, old, after))
        gone = [Event(kind, old, None) for (kind, _), old in before.items()]
        self.replace(tables, index)
        return [*reversed(gone), *events]

    def replace(self, tables: Tables, index: Version) -> None:
        """Finish a restore whose `tables` were loaded in pieces: take them over."""
        for name in Tables.__slots__:
            setattr(self, name, getattr(tables, name))
        self._version = index

    # --- alone in a group ----------------------------------------------------------------------------
    def _assign(self, change: Assign, index: Version, events: list[Event]) -> GroupResult:
        before = self._tasks.get(change.task_id)
        node = self._nodes.get(change.node_id)
        if before is None or node is None or before.version != change.version or before.node_id:
            refusal = judge_assign(change, before, node)
            if refusal is not None or before is None or node is None:
                return refusal
        after = assigned(before, change, node.id, index)
        self._put_task(before, after)
        events.append(_new_event(_TASK, before, after))
        return None

    def _advance(self, change: Advance, index: Version, events: list[Event]) -> None:
        before = self._tasks.get(change.task_id)
        if before is None:
            return
        after = advanced(before, change, index)
        if after is not before:
            self._put_task(before, after)
            events.append(_new_event(_TASK, before, after))

    def _create_task(self, task: Task, index: Version, events: list[Event]) -> GroupResult:
        refusal = judge_task(
            task,
            exists=task.id in self._tasks,
            service=task.service_id in self._services,
            revision=self.use(task.service_id, task.revision) is not None,
        )
        if refusal is None:
            after = with_version(task, index)
            self._put_task(None, after)
            events.append(_new_event(_TASK, None, after))
        return refusal

    # --- any group -------------------------------------------------------------------------------------------------
    def _apply_group(self, group: Group, index: Version, events: list[Event]) -> GroupResult:
        judge = Judge(self, index)
        try:
            for change in group:
                judge.resolve(change)
        except Refused as refused:
            return refused.refusal
        for kind, before, after in judge.transitions:
            self._put(kind, before, after)
            events.append(_new_event(kind, before, after))
        for record in judge.records:
            self.audit.append(record, index)  # without an event: no planner or watcher has to wake up for it
        return None

    def _put(self, kind: Kind, before: StoreObject | None, after: StoreObject | None) -> None:
        if kind is Kind.TASK:
            self._put_task(cast("Task | None", before), cast("Task | None", after))
        elif kind is Kind.SERVICE:
            self._put_service(cast("Service | None", before), cast("Service | None", after))
        elif kind is Kind.REVISION:
            self._put_revision(cast("Revision | None", before), cast("Revision | None", after))
        elif kind is Kind.NODE:
            self._put_node(cast("Node | None", before), cast("Node | None", after))
        elif kind is Kind.FILE:
            self.files.put(cast("ClusterFile | None", before), cast("ClusterFile | None", after))
        elif kind is Kind.NETWORK:
            self.networks.put(cast("Network | None", before), cast("Network | None", after))
        elif kind is Kind.VOLUME:
            self.volumes.put(cast("Volume | None", before), cast("Volume | None", after))
        elif kind is Kind.DRIVER_VOLUME:
            self.volumes.of_drivers.put(cast("DriverVolume | None", before), cast("DriverVolume | None", after))
        else:
            self._cluster = cast("Cluster | None", after)
