"""The store's audit log. Readers get it as `StoreView.audit`; only the store changes it.

The log is append-only, and bounded by eviction while an entry is applied, identically on every member. When a part of the
log is full, the principal who occupies most of it loses their oldest records. So a busy or hostile user shortens their own
history, and never takes more than an equal share from anyone else.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping
from operator import attrgetter
from typing import Final

from attrs import define, evolve, field, frozen

from swarm.model.audit import AuditPage, AuditRecord, Retention
from swarm.model.ids import NodeId, Version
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
}
"""Every manager holds the log in memory, and it is in every snapshot and backup."""
PAGE_RECORDS: Final = 100
"""An append copies the references of one page."""
EVICTED_SHARE: Final = 50
"""One eviction removes up to 1/50 of a principal's records, so that the search for that principal is rare."""


@define(eq=False)
class _History:
    """The pages of one principal in one part, oldest first, and their totals."""

    principal: str
    pages: deque[AuditPage] = field(factory=deque)
    records: int = 0
    size_bytes: int = 0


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

    def evict(self, limit: Limit) -> None:
        """Remove the oldest records of the largest histories until the part is within its limit."""
        while self.records > limit.records or self.size_bytes > limit.size_bytes:
            exceeded = "records" if self.records > limit.records else "size_bytes"
            history = max(self.histories.values(), key=attrgetter(exceeded))
            page, count = history.pages.popleft(), max(1, history.records // EVICTED_SHARE)
            evicted, kept = page.records[:count], page.records[count:]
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
        part.evict(LIMITS[record.retention])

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
