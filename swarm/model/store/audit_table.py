"""The store's audit log. Readers get it as `StoreView.audit`; only the store changes it.

The log is append-only, and bounded by eviction while an entry is applied, identically on every member. When a part of the
log is full, the principal who occupies most of it loses their oldest records. So a busy or hostile user shortens their own
history, and never takes more than an equal share from anyone else.

That alone would let a deployer erase their own traces with a flood. Users without the admin role therefore have separate
parts, in which a record is never evicted during its first day. Those parts are bounded by refusing requests instead
(`find_retry_time`), and may exceed their limits by the requests that were already admitted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping
from itertools import dropwhile, takewhile
from operator import attrgetter
from typing import Final

from attrs import define, evolve, field, frozen

from swarm.model.audit import AuditPage, AuditRecord, Retention
from swarm.model.ids import Instant, NodeId, Version
from swarm.model.objects import Node
from swarm.model.versions import ACCESS_CONTROL


@frozen
class Limit:
    """The capacity of one part of the log."""

    records: int
    size_bytes: int


LIMITS: Final[Mapping[Retention, Limit]] = {
    Retention.CHANGES: Limit(20_000, 6 << 20),
    Retention.ACCESS: Limit(10_000, 3 << 20),
    Retention.REJECTIONS: Limit(5_000, 2 << 20),
    Retention.USER_CHANGES: Limit(15_000, 6 << 20),
    Retention.USER_ACCESS: Limit(9_000, 3 << 20),
}
"""Every manager holds the log in memory, and it is in every snapshot and backup."""
USER_PARTS: Final = {Retention.CHANGES: Retention.USER_CHANGES, Retention.ACCESS: Retention.USER_ACCESS}
"""The parts that hold the records of users without the admin role."""
PROTECTED_S: Final = 86400.0
"""How long a record in one of `USER_PARTS` cannot be evicted."""
USER_SHARE: Final = 3
"""One user's protected records may fill a third of a part."""
PAGE_RECORDS: Final = 100
"""The maximum number of records in a page. It bounds the cost of an append, which copies the page."""
EVICTED_SHARE: Final = 50
"""One eviction removes up to 1/50 of a principal's records, so that the search for that principal is rare."""


def _is_protected(record: AuditRecord, now: Instant) -> bool:
    # A record that a wrong clock dated far into the future must not block its user until then.
    return record.retention in USER_PARTS.values() and abs(now - record.at) < PROTECTED_S


def _is_full(pages: list[AuditPage], limit: Limit, share: int = 1) -> bool:
    """Return whether the pages fill 1/`share` of the limit."""
    records, size_bytes = sum(len(page.records) for page in pages), sum(page.size_bytes for page in pages)
    return records * share >= limit.records or size_bytes * share >= limit.size_bytes


@define(eq=False)
class _History:
    """The pages of one principal in one part, oldest first, and their totals."""

    principal: str
    pages: deque[AuditPage] = field(factory=deque)
    records: int = 0
    size_bytes: int = 0

    def list_protected_pages(self, now: Instant) -> list[AuditPage]:
        """Return the pages from the oldest protected record on. Only the first page is examined record by record."""
        pages = [*dropwhile(lambda page: not _is_protected(page.records[-1], now), self.pages)]
        if pages:
            kept = tuple(dropwhile(lambda record: not _is_protected(record, now), pages[0].records))
            pages[0] = evolve(pages[0], records=kept, size_bytes=sum(record.size_bytes for record in kept))
        return pages


@define(eq=False)
class _Part:
    """One retention class."""

    histories: dict[str, _History] = field(factory=dict)
    """By principal, in order of their first record. Snapshots keep the order, which breaks ties in evictions."""
    records: int = 0
    size_bytes: int = 0

    def open_history(self, principal: str) -> _History:
        if principal not in self.histories:
            self.histories[principal] = _History(principal)
        return self.histories[principal]

    def account(self, history: _History, records: int, size_bytes: int) -> None:
        history.records += records
        history.size_bytes += size_bytes
        self.records += records
        self.size_bytes += size_bytes

    def evict(self, limit: Limit, now: Instant) -> None:
        """Remove the oldest records of the largest histories until the part is within its limit, or all are protected."""
        while self.records > limit.records or self.size_bytes > limit.size_bytes:
            exceeded = "records" if self.records > limit.records else "size_bytes"
            candidates = [one for one in self.histories.values() if not _is_protected(one.pages[0].records[0], now)]
            if not candidates:
                return
            history = max(candidates, key=attrgetter(exceeded))
            page, count = history.pages.popleft(), max(1, history.records // EVICTED_SHARE)
            evicted = [*takewhile(lambda record: not _is_protected(record, now), page.records[:count])]
            kept = page.records[len(evicted) :]
            freed_bytes = sum(record.size_bytes for record in evicted)
            self.account(history, -len(evicted), -freed_bytes)
            if kept:
                history.pages.appendleft(evolve(page, records=kept, size_bytes=page.size_bytes - freed_bytes))
            elif not history.pages:
                del self.histories[history.principal]


class AuditTable:
    """All audit records, and the managers that could not apply one."""

    __slots__ = ("_older_managers", "_parts")

    def __init__(self) -> None:
        self._parts = {retention: _Part() for retention in Retention}
        self._older_managers: set[NodeId] = set()

    @property
    def older_managers(self) -> Collection[NodeId]:
        """The Raft members that would stop at an audit record. No record may be proposed while there is one."""
        return self._older_managers

    def list_pages(self) -> list[AuditPage]:
        """Return all pages. They are immutable, so later changes do not affect the list."""
        return [page for part in self._parts.values() for history in part.histories.values() for page in history.pages]

    def has_recent(self, record: AuditRecord) -> bool:
        """Return whether one of the principal's latest records equals this one, apart from `user` and `index`."""
        history = self._parts[record.retention].histories.get(record.principal)
        pages = [] if history is None else [*history.pages][-3:]
        return any(
            stored.at == record.at and evolve(stored, user=record.user, index=record.index) == record
            for page in pages
            for stored in page.records
        )

    def find_retry_time(self, retention: Retention, principal: str, now: Instant) -> Instant | None:
        """Return None if there is space for a record of this principal, or else the earliest time that there can be.

        There is none while the principal's protected records fill their share, or everyone's fill the part.
        """
        part, limit = self._parts[retention], LIMITS[retention]
        history = part.histories.get(principal)
        pages = [] if history is None else history.list_protected_pages(now)
        if _is_full(pages, limit, USER_SHARE):
            return Instant(pages[0].records[0].at + PROTECTED_S)
        if part.records < limit.records and part.size_bytes < limit.size_bytes:
            return None
        pages = [page for one in part.histories.values() for page in one.list_protected_pages(now)]
        return Instant(min(page.records[0].at for page in pages) + PROTECTED_S) if _is_full(pages, limit) else None

    # --- changing, by the store alone ------------------------------------------------------------------------------
    def append(self, record: AuditRecord, index: Version) -> None:
        """Add a record of the entry `index`, and evict what no longer fits."""
        record, size_bytes = evolve(record, index=index), record.size_bytes
        part = self._parts[record.retention]
        history = part.open_history(record.principal)
        last = history.pages[-1] if history.pages else None
        if last is not None and len(last.records) < PAGE_RECORDS:
            history.pages[-1] = AuditPage(last.number, (*last.records, record), last.size_bytes + size_bytes, index)
        else:
            history.pages.append(AuditPage(0 if last is None else last.number + 1, (record,), size_bytes, index))
        part.account(history, 1, size_bytes)
        part.evict(LIMITS[record.retention], record.at)

    def load(self, page: AuditPage) -> None:
        """Insert a page, in the order of `list_pages`."""
        part = self._parts[page.records[0].retention]
        history = part.open_history(page.records[0].principal)
        history.pages.append(page)
        part.account(history, len(page.records), page.size_bytes)

    def put_node(self, before: Node | None, after: Node | None) -> None:
        """Track the older managers.

        Only members of Raft count. An older worker that is promoted never becomes one, because the leader refuses it, and
        so cannot switch the log off. For the same reason, a member that has not described itself yet is not older.
        """
        if before is not None:
            self._older_managers.discard(before.id)
        is_member = after is not None and after.manager is not None
        if (
            after is not None
            and is_member
            and after.description.hostname
            and after.description.version < ACCESS_CONTROL
        ):
            self._older_managers.add(after.id)
