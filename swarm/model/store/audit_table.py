"""Holds the store's audit log. Readers access it as `StoreView.audit`; only the store changes it.

The log is append-only. Its size is bounded by evicting records while an entry is applied, identically on every member.
When a partition of the log is full, the principal who occupies the most of it loses their oldest records. A busy or
hostile user therefore shortens their own history, and never takes more than an equal share from anyone else.

That alone would let a deployer erase their own records with a flood of requests. Users without the admin role therefore
have separate partitions, in which a record is never evicted during its first day. Those partitions are bounded by
rejecting requests instead (`find_retry_time`), and may exceed their limits by the requests that were already admitted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from itertools import dropwhile, takewhile
from operator import attrgetter
from typing import Final

from attrs import define, evolve, field

from swarm.classes import frozen
from swarm.model.audit import AuditPage, AuditRecord, Retention
from swarm.model.ids import Instant, Version


@frozen
class PartitionLimit:
    """The capacity of one partition of the audit log."""

    records: int
    size_bytes: int


PARTITION_LIMITS: Final[Mapping[Retention, PartitionLimit]] = {
    Retention.CHANGES: PartitionLimit(20_000, 6 << 20),
    Retention.ACCESS: PartitionLimit(10_000, 3 << 20),
    Retention.REJECTIONS: PartitionLimit(5_000, 2 << 20),
    Retention.USER_CHANGES: PartitionLimit(15_000, 6 << 20),
    Retention.USER_ACCESS: PartitionLimit(9_000, 3 << 20),
}
"""The capacity of each partition. Every manager holds the log in memory, and every snapshot and backup includes it."""
USER_PARTITIONS: Final = {Retention.CHANGES: Retention.USER_CHANGES, Retention.ACCESS: Retention.USER_ACCESS}
"""A map from a regular partition to its counterpart for users without the admin role."""
EVICTION_PROTECTION_S: Final = 86400.0
"""Seconds during which a record in one of `USER_PARTITIONS` cannot be evicted."""
USER_SHARE_DIVISOR: Final = 3
"""The divisor that limits one user's share of an audit log partition. A user's eviction-protected records may fill at
most a third of the partition.
"""
PAGE_RECORDS_MAX: Final = 100
"""The maximum number of records in a page. It bounds the cost of an append, which copies the page."""
EVICTION_BATCH_DIVISOR: Final = 50
"""The divisor that sets the batch size for evicting audit records. Each eviction removes up to 1/50 of a principal's
records.

Evicting in batches avoids frequent searches for the principal with the most records.
"""


def _is_protected_from_eviction(record: AuditRecord, now: Instant) -> bool:
    # A record that a wrong clock dated far in the future must not block its user until then.
    return record.retention in USER_PARTITIONS.values() and abs(now - record.at) < EVICTION_PROTECTION_S


def _is_partition_share_full(pages: list[AuditPage], limit: PartitionLimit, share_divisor: int = 1) -> bool:
    """Return True if the pages fill 1/`share_divisor` of the limit."""
    records, size_bytes = sum(len(page.records) for page in pages), sum(page.size_bytes for page in pages)
    return records * share_divisor >= limit.records or size_bytes * share_divisor >= limit.size_bytes


@define(eq=False)
class _PrincipalHistory:
    """The pages of one principal in one partition, oldest first, with their totals."""

    principal: str
    pages: deque[AuditPage] = field(factory=deque)
    records: int = 0
    size_bytes: int = 0

    def list_protected_pages(self, now: Instant) -> list[AuditPage]:
        """Return the pages that hold eviction-protected records, starting at the oldest such record. Only the first of
        these pages is examined record by record.
        """
        pages = [*dropwhile(lambda page: not _is_protected_from_eviction(page.records[-1], now), self.pages)]
        if pages:
            protected = tuple(dropwhile(lambda record: not _is_protected_from_eviction(record, now), pages[0].records))
            pages[0] = evolve(pages[0], records=protected, size_bytes=sum(record.size_bytes for record in protected))
        return pages


@define(eq=False)
class _AuditPartition:
    """The records of one retention class."""

    histories: dict[str, _PrincipalHistory] = field(factory=dict)
    """The audit history of each principal, ordered by the principal's first record. This order breaks ties during
    eviction, so snapshots preserve it.
    """
    records: int = 0
    size_bytes: int = 0

    def get_or_create_history(self, principal: str) -> _PrincipalHistory:
        if principal not in self.histories:
            self.histories[principal] = _PrincipalHistory(principal)
        return self.histories[principal]

    def adjust_totals(self, history: _PrincipalHistory, records: int, size_bytes: int) -> None:
        history.records += records
        history.size_bytes += size_bytes
        self.records += records
        self.size_bytes += size_bytes

    def evict(self, limit: PartitionLimit, now: Instant) -> None:
        """Evict the oldest records of the principals who use the most space. Stop when the partition is within its
        limit, or when all remaining records are protected from eviction.
        """
        while self.records > limit.records or self.size_bytes > limit.size_bytes:
            exceeded = "records" if self.records > limit.records else "size_bytes"
            candidates = [
                history
                for history in self.histories.values()
                if not _is_protected_from_eviction(history.pages[0].records[0], now)
            ]
            if not candidates:
                return
            history = max(candidates, key=attrgetter(exceeded))
            page, count = history.pages.popleft(), max(1, history.records // EVICTION_BATCH_DIVISOR)
            evicted = [*takewhile(lambda record: not _is_protected_from_eviction(record, now), page.records[:count])]
            remaining = page.records[len(evicted) :]
            freed_bytes = sum(record.size_bytes for record in evicted)
            self.adjust_totals(history, -len(evicted), -freed_bytes)
            if remaining:
                history.pages.appendleft(evolve(page, records=remaining, size_bytes=page.size_bytes - freed_bytes))
            elif not history.pages:
                del self.histories[history.principal]


class AuditTable:
    """The table of all audit records."""

    __slots__ = ("_parts",)

    def __init__(self) -> None:
        self._parts = {retention: _AuditPartition() for retention in Retention}

    def list_pages(self) -> list[AuditPage]:
        """Return all pages. They are immutable, so later changes do not affect the list."""
        return [page for part in self._parts.values() for history in part.histories.values() for page in history.pages]

    def has_recent_duplicate(self, record: AuditRecord) -> bool:
        """Return True if one of the principal's most recent audit records equals `record`, ignoring the `user` and
        `index` fields.
        """
        history = self._parts[record.retention].histories.get(record.principal)
        pages = [] if history is None else [*history.pages][-3:]
        return any(
            stored.at == record.at and evolve(stored, user=record.user, index=record.index) == record
            for page in pages
            for stored in page.records
        )

    def find_retry_time(self, retention: Retention, principal: str, now: Instant) -> Instant | None:
        """Return the earliest time at which the audit log may have space for another record from this principal, or
        None if it has space now.

        There is no space while the principal's protected records fill their share, or while all protected records fill
        the partition.
        """
        part, limit = self._parts[retention], PARTITION_LIMITS[retention]
        history = part.histories.get(principal)
        pages = [] if history is None else history.list_protected_pages(now)
        if _is_partition_share_full(pages, limit, USER_SHARE_DIVISOR):
            return Instant(pages[0].records[0].at + EVICTION_PROTECTION_S)
        if part.records < limit.records and part.size_bytes < limit.size_bytes:
            return None
        pages = [page for history in part.histories.values() for page in history.list_protected_pages(now)]
        return (
            Instant(min(page.records[0].at for page in pages) + EVICTION_PROTECTION_S)
            if _is_partition_share_full(pages, limit)
            else None
        )

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def append(self, record: AuditRecord, index: Version) -> None:
        """Add a record from the Raft entry `index`, and evict the records that no longer fit."""
        record, size_bytes = evolve(record, index=index), record.size_bytes
        part = self._parts[record.retention]
        history = part.get_or_create_history(record.principal)
        last = history.pages[-1] if history.pages else None
        if last is not None and len(last.records) < PAGE_RECORDS_MAX:
            history.pages[-1] = AuditPage(last.number, (*last.records, record), last.size_bytes + size_bytes, index)
        else:
            history.pages.append(AuditPage(0 if last is None else last.number + 1, (record,), size_bytes, index))
        part.adjust_totals(history, 1, size_bytes)
        part.evict(PARTITION_LIMITS[record.retention], record.at)

    def load(self, page: AuditPage) -> None:
        """Insert a page during a restore. Pages must be loaded in the order of `list_pages`."""
        part = self._parts[page.records[0].retention]
        history = part.get_or_create_history(page.records[0].principal)
        history.pages.append(page)
        part.adjust_totals(history, len(page.records), page.size_bytes)
