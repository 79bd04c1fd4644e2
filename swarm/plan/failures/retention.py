"""Decides which task failures are recorded, and which records are evicted to make room. Pure.

The useful record of a crash loop is its first, which a plain ring buffer would lose first. So a full service loses the
record that followed its predecessor most closely, and keeps the ones that began a series of failures. The newest
records are always kept, since they show the current cause.

Recording is rate-limited per service, so a thousand replicas that fail together cost a handful of writes.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.model.changes import Create, Delete, Kind, Transaction
from swarm.model.failures import TaskFailure
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView

OUTPUT_LINES_MAX = 30
OUTPUT_BYTES_MAX = 4096
"""The maximum size of one record's output. With `CLUSTER_FAILURES_MAX`, it bounds the output in the store to 4 MB."""
LINE_BYTES_MAX = 1024
RETENTION_DAYS = 7
RETENTION_S = RETENTION_DAYS * 86_400.0
SERVICE_FAILURES_MAX = 20
CLUSTER_FAILURES_MAX = 1_000
PROTECTED_NEWEST_FAILURES = 3
"""The number of a service's newest records that are evicted last."""
RATE_WINDOW_S = 60.0
FAILURES_PER_WINDOW_MAX = 5
"""The number of failures per `RATE_WINDOW_S` that are recorded for one revision and exit code."""


def should_record(view: StoreView, failure: TaskFailure, pending: Iterable[TaskFailure] = ()) -> bool:
    """Return True if the failure is new and within the rate limit. `pending` are the service's failures that have been
    accepted but are not stored yet.
    """
    known = {other.id: other for other in (*view.failures.list_for_service(failure.service_id), *pending)}
    recent = sum(
        _has_same_cause(other, failure) and abs(failure.at - other.at) < RATE_WINDOW_S for other in known.values()
    )
    return failure.id not in known and recent < FAILURES_PER_WINDOW_MAX


def _has_same_cause(failure: TaskFailure, other: TaskFailure) -> bool:
    return (failure.revision, failure.exit_code) == (other.revision, other.exit_code)


def is_predecessor_evicted(view: StoreView, failure: TaskFailure) -> bool:
    """Return True if the previous record with the same revision and exit code has been evicted or has expired."""
    if not failure.quiet_s:
        return False
    return not any(
        _has_same_cause(other, failure) and failure.at - other.at == failure.quiet_s
        for other in view.failures.list_for_service(failure.service_id)
    )


def truncate_output(lines: Sequence[bytes]) -> tuple[str, ...]:
    """Decode the last lines that fit into a record. A line that is too long keeps its beginning."""
    kept: deque[str] = deque()
    size_bytes = 0
    for line in reversed(lines[-OUTPUT_LINES_MAX:]):
        # Replacement characters are longer than the bytes that they replace, so measure after decoding.
        data = line.removesuffix(b"\r").decode(errors="replace").encode()
        text = data[:LINE_BYTES_MAX].decode(errors="ignore") + ("…" if len(data) > LINE_BYTES_MAX else "")
        size_bytes += len(text.encode())
        if size_bytes > OUTPUT_BYTES_MAX:
            break
        kept.appendleft(text)
    return tuple(kept)


def build_record_transaction(view: StoreView, failure: TaskFailure) -> Transaction:
    """Return the transaction that stores a failure, and evicts records if the service or the cluster has too many."""
    own = view.failures.list_for_service(failure.service_id)
    # A crash loop may alternate between exit codes, so compare with the latest failure that had the same cause.
    previous = next((other for other in reversed(own) if _has_same_cause(other, failure)), None)
    failure = evolve(failure, quiet_s=None if previous is None else max(0.0, failure.at - previous.at))
    is_full = len(own) >= SERVICE_FAILURES_MAX
    evicted = [_select_eviction([*own, failure])] if is_full else _select_cluster_evictions(view)
    return Create(failure), *[Delete(Kind.FAILURE, other.id) for other in evicted]


def _select_cluster_evictions(view: StoreView) -> list[TaskFailure]:
    """Return the records to evict so that the cluster has room for one more. They are taken from the services with the
    most records, so a noisy service shortens its own history first.
    """
    surplus = len(view.failures.all()) + 1 - CLUSTER_FAILURES_MAX
    if surplus <= 0:
        return []
    counts = Counter(failure.service_id for failure in view.failures.all())
    return [_select_eviction(view.failures.list_for_service(id)) for id, _ in counts.most_common(surplus)]


def _select_eviction(failures: Sequence[TaskFailure]) -> TaskFailure:
    """Return the least informative of a service's records, which must be in order of creation."""
    older = failures[:-PROTECTED_NEWEST_FAILURES]
    candidates = older if len(older) > 1 else failures
    return min(candidates, key=lambda failure: (math.inf if failure.quiet_s is None else failure.quiet_s, failure.at))


def build_expiry_transaction(view: StoreView, now: Instant) -> Transaction:
    """Return the transaction that deletes the records older than `RETENTION_S`. It is empty if there are none."""
    return tuple(
        [Delete(Kind.FAILURE, failure.id) for failure in view.failures.all() if now - failure.at > RETENTION_S]
    )
