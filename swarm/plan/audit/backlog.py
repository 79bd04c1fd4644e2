"""Coalesces and rate-limits the audit records that a node has yet to send to the leader. Pure.

Identical requests become one record with a count. In addition, each principal has a token bucket for records that are
written asynchronously. Records over the limit are only counted, in one record with the result DROPPED. Times are in
seconds on a monotonic clock.
"""

from __future__ import annotations

from itertools import islice
from typing import Final, TypeAlias

from attrs import define, evolve, field

from swarm.model.audit import AuditRecord, AuditResult, Retention

AUDIT_BURST_RECORDS: Final = 60
"""The number of distinct audit records that one user or node may cause in a burst."""
AUDIT_RECORDS_PER_S: Final = 1.0
"""The number of distinct audit records per second that one user or node may cause after a burst."""
BACKLOG_RECORDS_MAX: Final = 500
"""The maximum number of unsent audit records per principal and retention class. The limit bounds memory use while there
is no leader.
"""
BATCH_RECORDS_MAX: Final = 100
"""The maximum number of records in one Raft entry."""
BUCKET_SWEEP_THRESHOLD: Final = 1024
REPEAT_INTERVAL_S: Final = 600.0
"""Seconds for which one record stands for all connections of a forwarded port."""
REPEAT_KEYS_MAX: Final = 1024

CoalescingKey: TypeAlias = tuple[object, ...]


@define(eq=False)
class TokenBuckets:
    """A set of token buckets, one per key."""

    burst: float
    rate_per_s: float
    _full_at: dict[str, float] = field(factory=dict)
    """The time at which each token bucket will be full again. Buckets that are already full need no entry."""
    _sweep_at: int = BUCKET_SWEEP_THRESHOLD

    def take(self, key: str, now_s: float, tokens: int = 1) -> bool:
        """Take tokens from the key's bucket and return True, or take none and return False if it has too few."""
        full_at = max(self._full_at.get(key, now_s), now_s) + tokens / self.rate_per_s
        if (full_at - now_s) * self.rate_per_s > self.burst + 1e-6:
            return False
        self._full_at[key] = full_at
        if len(self._full_at) >= self._sweep_at:
            self._full_at = {key: full_at for key, full_at in self._full_at.items() if full_at > now_s}
            self._sweep_at = max(BUCKET_SWEEP_THRESHOLD, 2 * len(self._full_at))
        return True


@define(eq=False)
class RepeatFilter:
    """Remembers which requests were recorded in the last `REPEAT_INTERVAL_S`. A forgotten request is recorded again."""

    _recorded_at: dict[object, float] = field(factory=dict)
    """The time of each key's last record, oldest first."""

    def is_repeat(self, key: object, now_s: float) -> bool:
        """Return whether a recent record stands for this request too."""
        return key in self._recorded_at and now_s - self._recorded_at[key] < REPEAT_INTERVAL_S

    def add(self, key: object, now_s: float) -> None:
        """Remember that the request was recorded."""
        self._recorded_at.pop(key, None)
        self._recorded_at[key] = now_s
        if len(self._recorded_at) > REPEAT_KEYS_MAX:
            del self._recorded_at[next(iter(self._recorded_at))]


@define(eq=False)
class AuditBacklog:
    """The unsent records of one retention class, oldest first."""

    _records: dict[CoalescingKey, AuditRecord] = field(factory=dict)
    _counts: dict[str, int] = field(factory=dict)
    """The number of records by principal."""
    _buckets: TokenBuckets = field(factory=lambda: TokenBuckets(AUDIT_BURST_RECORDS, AUDIT_RECORDS_PER_S))

    def __len__(self) -> int:
        return len(self._records)

    def add(self, record: AuditRecord) -> CoalescingKey | None:
        """Add an audit record, bypassing the rate limit. Return its coalescing key, or None if its principal already
        has too many unsent records.
        """
        key = build_coalescing_key(record)
        if key not in self._records and self._counts.get(record.principal, 0) >= BACKLOG_RECORDS_MAX:
            return None
        self._merge(key, record)
        return key

    def offer(self, record: AuditRecord, now_s: float) -> None:
        """Add a record if its principal is within the rate limit, or else count it as dropped."""
        is_admitted = build_coalescing_key(record) in self._records or self._buckets.take(record.principal, now_s)
        if not is_admitted or self.add(record) is None:
            self._merge((record.principal, record.retention), _build_dropped_record(record))

    def take(self, limit: int) -> dict[CoalescingKey, AuditRecord]:
        """Remove and return the oldest records, up to `limit`."""
        batch = dict(islice(self._records.items(), limit))
        for key, record in batch.items():
            del self._records[key]
            self._counts[record.principal] -= 1
            if not self._counts[record.principal]:
                del self._counts[record.principal]
        return batch

    def _merge(self, key: CoalescingKey, record: AuditRecord) -> None:
        existing = self._records.get(key)
        if existing is None:
            self._counts[record.principal] = self._counts.get(record.principal, 0) + 1
        self._records[key] = record if existing is None else evolve(existing, count=existing.count + record.count)


def build_coalescing_key(record: AuditRecord) -> CoalescingKey:
    """Return the key that identical requests share. The client's port is left out, since it differs for each connection."""
    host = record.source.rpartition(":")[0] or record.source
    return record.author, record.credential, host, record.action, record.objects, record.result, record.detail


def _build_dropped_record(record: AuditRecord) -> AuditRecord:
    detail = "rate limit exceeded; the source address is that of the first dropped record"
    retention = Retention.REJECTIONS if record.retention is Retention.CHANGES else record.retention
    return AuditRecord(
        record.at, record.principal, record.source, "audit.drop", (), AuditResult.DROPPED, detail, retention
    )
