"""Indexes each service's revisions and tasks, and provides live views of them to readers.

Views hold IDs and look up each object on demand, so they are free to create and never stale.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from swarm.model.ids import RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Task
from swarm.model.store.idset import EMPTY_ID_SET, IdSet, iter_ids
from swarm.model.store.usage_totals import RevisionEntry


class ServiceIndex:
    """The revisions (ascending) and task IDs (by slot) of one service. The index outlives the service itself.

    A cluster may have as many services as tasks, so a service with a single slot does not allocate a dict of slots.
    """

    __slots__ = ("_by_slot", "_only_ids", "_only_slot", "changes", "id", "revisions", "tasks")

    def __init__(self, id: ServiceId) -> None:
        self.id = id
        self.revisions: tuple[RevisionEntry, ...] = ()
        self.tasks = 0
        self.changes = 0
        """The number of changes to the service's tasks that this process has seen."""
        self._by_slot: dict[Slot, IdSet] | None = None
        """The task IDs by slot, or None until the service has a second slot. While there is only one slot, the next two
        attributes hold it.
        """
        self._only_slot = Slot(0)
        self._only_ids: IdSet = EMPTY_ID_SET

    def get_entry(self, number: RevisionNumber) -> RevisionEntry | None:
        """Return the revision's entry, or None. The newest revision is requested most often, so it is checked first."""
        revisions = self.revisions
        if revisions and revisions[-1].number == number:
            return revisions[-1]
        for entry in reversed(revisions):
            if entry.number == number:
                return entry
        return None

    def require_entry(self, number: RevisionNumber) -> RevisionEntry:
        """Return the entry of a revision that a task references. The entry must exist, because a revision is kept as
        long as any task references it.
        """
        use = self.get_entry(number)
        assert use is not None, "a revision must be kept while a task references it"
        return use

    def get_task_ids(self, slot: Slot) -> IdSet:
        """Return the IDs of a slot's tasks in order of creation, or `EMPTY_ID_SET` if it has none."""
        if self._by_slot is not None:
            return self._by_slot.get(slot, EMPTY_ID_SET)
        return self._only_ids if slot == self._only_slot else EMPTY_ID_SET

    def put(self, slot: Slot, ids: IdSet) -> None:
        """Replace the slot's task IDs."""
        by_slot = self._by_slot
        if by_slot is None:
            if slot == self._only_slot or not self._only_ids:
                self._only_slot, self._only_ids = slot, ids
                return
            # This is the second slot, so switch to the dict.
            by_slot = self._by_slot = {self._only_slot: self._only_ids}
            self._only_ids = EMPTY_ID_SET
        if ids:
            by_slot[slot] = ids
        else:
            del by_slot[slot]
            if not by_slot:
                self._by_slot = None

    def list_slots(self) -> list[Slot]:
        """Return the slots that have tasks, in ascending order."""
        if self._by_slot is not None:
            return sorted(self._by_slot)
        return [self._only_slot] if self._only_ids else []

    @property
    def slot_count(self) -> int:
        """The number of slots that have tasks."""
        return len(self._by_slot) if self._by_slot is not None else int(bool(self._only_ids))


class ServiceTasks(Collection[Task]):
    """A live view of a service's tasks, ordered by slot and then by creation."""

    __slots__ = ("_lineage", "_tasks")

    def __init__(self, index: ServiceIndex, tasks: dict[TaskId, Task]) -> None:
        self._lineage = index
        self._tasks = tasks

    def __len__(self) -> int:
        return self._lineage.tasks

    def __iter__(self) -> Iterator[Task]:
        tasks, ids_of = self._tasks, self._lineage.get_task_ids
        for slot in self._lineage.list_slots():
            ids = ids_of(slot)
            if isinstance(ids, str):
                yield tasks[TaskId(ids)]
            else:
                for id in ids:
                    yield tasks[TaskId(id)]

    def __contains__(self, task: object) -> bool:
        return isinstance(task, Task) and task.service_id == self._lineage.id and self._tasks.get(task.id) == task


class ServiceSlots(Mapping[Slot, Collection[Task]]):
    """A live view of a service's slots in ascending order, each with its tasks in order of creation."""

    __slots__ = ("_lineage", "_tasks")

    def __init__(self, index: ServiceIndex, tasks: dict[TaskId, Task]) -> None:
        self._lineage = index
        self._tasks = tasks

    def __getitem__(self, slot: Slot) -> tuple[Task, ...]:
        ids, tasks = self._lineage.get_task_ids(slot), self._tasks
        if not ids:
            raise KeyError(slot)
        return tuple([tasks[TaskId(id)] for id in iter_ids(ids)])

    def __iter__(self) -> Iterator[Slot]:
        return iter(self._lineage.list_slots())

    def __len__(self) -> int:
        return self._lineage.slot_count

    def __contains__(self, slot: object) -> bool:
        return isinstance(slot, int) and bool(self._lineage.get_task_ids(Slot(slot)))


class PendingTasks(Collection[Task]):
    """A live view of the tasks whose status is PENDING or below, in order of creation."""

    __slots__ = ("_pending", "_tasks")

    def __init__(self, pending: dict[TaskId, None], tasks: dict[TaskId, Task]) -> None:
        self._pending = pending
        self._tasks = tasks

    def __len__(self) -> int:
        return len(self._pending)

    def __iter__(self) -> Iterator[Task]:
        return map(self._tasks.__getitem__, self._pending)

    def __contains__(self, task: object) -> bool:
        return isinstance(task, Task) and task.id in self._pending and self._tasks.get(task.id) == task
