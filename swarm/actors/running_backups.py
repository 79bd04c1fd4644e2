"""Tracks the backup operations that this daemon is running, so that an upgrade or reboot can wait for them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from swarm.model.backups.operations import OperationKind


class RunningOperations:
    """The node's own jobs and, on the leader, the work on repositories."""

    def __init__(self) -> None:
        self._kinds: list[OperationKind] = []

    @contextmanager
    def track(self, kind: OperationKind) -> Iterator[None]:
        """Count an operation as running until the block exits."""
        self._kinds.append(kind)
        try:
            yield
        finally:
            self._kinds.remove(kind)

    def list_kinds(self) -> tuple[str, ...]:
        """Return the distinct kinds of the running operations, sorted."""
        return tuple(sorted({kind.value for kind in self._kinds}))
