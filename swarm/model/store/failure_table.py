"""Holds the store's records of failed tasks. Readers access it as `StoreView.failures`; only the store changes it."""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.failures import TaskFailure
from swarm.model.ids import ServiceId


class FailureTable:
    """The table of failure records, indexed by task and by service."""

    __slots__ = ("_by_service", "_failures")

    def __init__(self) -> None:
        self._failures: dict[str, TaskFailure] = {}
        self._by_service: dict[ServiceId, dict[str, TaskFailure]] = {}

    def find(self, task_id: str) -> TaskFailure | None:
        """Return the record of this task's failure, or None."""
        return self._failures.get(task_id)

    def all(self) -> Collection[TaskFailure]:
        """Return a live view of all records, in order of creation."""
        return self._failures.values()

    def list_for_service(self, service_id: ServiceId) -> list[TaskFailure]:
        """Return the records of a service, in order of creation. The service may have been removed."""
        return list(self._by_service.get(service_id, {}).values())

    def put(self, before: TaskFailure | None, after: TaskFailure | None) -> None:
        """Insert or remove a record."""
        if after is not None:
            self._failures[after.id] = self._by_service.setdefault(after.service_id, {})[after.id] = after
        elif before is not None:
            del self._failures[before.id], self._by_service[before.service_id][before.id]
            if not self._by_service[before.service_id]:
                del self._by_service[before.service_id]
