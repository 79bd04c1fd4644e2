"""Property tests for the audit backlog and audit queries."""

from __future__ import annotations

from collections import Counter

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.audit import AuditPage, AuditRecord, AuditResult, Retention
from swarm.plan.audit.backlog import (
    AUDIT_BURST_RECORDS,
    AUDIT_RECORDS_PER_S,
    BACKLOG_RECORDS_MAX,
    BUCKET_SWEEP_THRESHOLD,
    REPEAT_INTERVAL_S,
    REPEAT_KEYS_MAX,
    AuditBacklog,
    RepeatFilter,
    TokenBuckets,
)
from swarm.plan.audit.query import AuditQuery, matches_audit_query, select_records

REFUSAL = AuditRecord(0.0, "@anna", "10.0.0.1:1", "service.remove", (), AuditResult.DENIED, "", Retention.REJECTIONS)
EXEC = AuditRecord(5.0, "bob@n1", "socket", "task.exec", ("task/shop_web.1",), AuditResult.ALLOWED, user="bob@m1")

bursts = st.tuples(st.sampled_from(["@anna", "@bob"]), st.integers(0, 200), st.integers(0, 30), st.booleans())


@given(st.lists(bursts, max_size=8))
def test_backlog_counts_every_request_and_respects_the_rate_limit(steps):
    backlog, now_s, offered, taken = AuditBacklog(), 0.0, Counter(), []
    for author, count, pause_s, is_sent in steps:
        now_s += pause_s
        offered[author] += count
        for number in range(count):
            backlog.offer(evolve(REFUSAL, author=author, detail=str(number)), now_s)
        if is_sent:
            taken += backlog.take(50).values()
    taken += backlog.take(len(backlog)).values()
    for author, count in offered.items():
        own = [record for record in taken if record.author == author]
        assert sum(record.count for record in own) == count
        distinct = sum(record.result is AuditResult.DENIED for record in own)
        assert min(count, 1) <= distinct <= AUDIT_BURST_RECORDS + AUDIT_RECORDS_PER_S * now_s


def test_full_backlog_refuses_only_new_records_of_its_principal():
    backlog = AuditBacklog()
    records = [evolve(REFUSAL, detail=str(number)) for number in range(BACKLOG_RECORDS_MAX)]
    assert all(map(backlog.add, records))
    assert backlog.add(REFUSAL) is None
    assert backlog.add(records[0]) and backlog.add(evolve(REFUSAL, author="@bob"))


def test_sweeping_the_buckets_does_not_refill_an_empty_one():
    buckets = TokenBuckets(burst=1, rate_per_s=1)
    assert all(buckets.take(str(number), 0.0) for number in range(2 * BUCKET_SWEEP_THRESHOLD))
    assert not buckets.take("0", 0.5)
    assert buckets.take("0", 1.0)


@pytest.mark.parametrize(
    ("field", "matching", "others"),
    [
        ("user", ["bob", "m1", "bob@m1", "B*"], ["@bob", "bo", "bob@m2"]),
        ("object", ["shop_web", "service/shop_web", "task/shop_web.1", "shop_*"], ["shop", "secret/shop_web"]),
        ("action", ["task", "task.exec"], ["exec", "task.copy-in"]),
        ("results", [(AuditResult.OK, AuditResult.ALLOWED)], [(AuditResult.DENIED,)]),
        ("since", [0.0, 5.0], [5.1]),
        ("until", [5.0, 9.0], [0.0, 4.9]),
    ],
)
def test_each_filter_matches_as_documented(field, matching, others):
    assert [value for value in matching + others if matches_audit_query(AuditQuery(**{field: value}), EXEC)] == matching


@given(st.lists(st.lists(st.integers(0, 50), min_size=1), max_size=4), st.integers(0, 10))
def test_limit_keeps_the_newest_records_of_all_pages(times, limit):
    pages = [AuditPage(0, tuple(evolve(REFUSAL, at=at, objects=("secret/a",)) for at in page), 0) for page in times]
    slices = select_records(pages, AuditQuery(object="a", since=10, limit=limit))
    with pytest.raises(StopIteration) as end:
        while True:
            next(slices)
    found, omitted = end.value.value
    expected = sorted(at for page in times for at in page if at >= 10)
    assert [record.at for record in found] == expected[-limit:]
    assert len(found) + omitted == len(expected)


def test_repeated_request_is_recorded_again_after_the_interval_or_once_forgotten() -> None:
    repeats = RepeatFilter()
    repeats.add("a", 0.0)
    assert repeats.is_repeat("a", REPEAT_INTERVAL_S - 1) and not repeats.is_repeat("a", REPEAT_INTERVAL_S)
    for number in range(REPEAT_KEYS_MAX):
        repeats.add(number, 0.0)
    assert repeats.is_repeat(0, 0.0) and not repeats.is_repeat("a", 0.0)
