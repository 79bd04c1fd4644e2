"""Tests that the store's audit log is atomic with the audited change, bounded, fair, and unchanged by a snapshot."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.audit import AuditRecord, Retention, format_record, sanitize_record
from swarm.model.changes import AppendAudit, Create, Delete, Kind, Transaction
from swarm.model.codec.changes import decode_objects, decode_transactions, encode_objects, encode_transactions
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId, RaftId, Version
from swarm.model.objects import ManagerStatus, Network, Node
from swarm.model.specs import NodeDescription, NodeSpec
from swarm.model.states import Role
from swarm.model.store import audit_table
from swarm.model.store.audit_table import PartitionLimit
from swarm.model.store.store import Store

RECORD = AuditRecord(Instant(1.0), "@anna", "10.0.0.1:5000", "network.create", ("network/a",))


def apply(store: Store, *groups: Transaction) -> None:
    store.apply(decode_transactions(encode_transactions(groups)), Version(store.version + 1))


def list_records(store: Store) -> list[AuditRecord]:
    return [record for page in store.audit.list_pages() for record in page.records]


def test_record_commits_with_its_change_or_not_at_all() -> None:
    store, group = Store(), (Create(Network("a", 1, "10.0.0.0/16")), AppendAudit(RECORD))
    (first, second), events = store.apply([group, group], Version(7))
    assert first is None and second is not None
    assert list_records(store) == [evolve(RECORD, index=Version(7))]
    assert [event.kind for event in events] == [Kind.NETWORK]


def test_ordinary_changes_cannot_edit_the_log() -> None:
    store = Store()
    apply(store, (AppendAudit(RECORD),))
    [page] = store.audit.list_pages()
    apply(store, (Delete(Kind.AUDIT, page.id),), (Create(evolve(page, number=1)),))
    assert store.dump() == [page]


def test_flood_evicts_only_its_own_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_table, "PARTITION_LIMITS", dict.fromkeys(Retention, PartitionLimit(200, 1 << 20)))
    store = Store()
    apply(store, *[(AppendAudit(evolve(RECORD, author="@ada")),)] * 50)
    for retention in (Retention.CHANGES, Retention.ACCESS, Retention.REJECTIONS):
        apply(store, *[(AppendAudit(evolve(RECORD, retention=retention, count=n)),) for n in range(1000)])
    apply(store, *[(AppendAudit(evolve(RECORD, author=f"u{n}@node")),) for n in range(1000)])  # one principal
    records = list_records(store)
    assert sum(record.author == "@ada" for record in records) == 50 and len(records) <= 600
    assert [record.count for record in records if record.author == "@anna"][-1] == 999


@pytest.mark.parametrize("limit", [PartitionLimit(30, 1 << 20), PartitionLimit(1000, 30 * RECORD.size_bytes)])
def test_users_records_are_protected_for_a_day(monkeypatch: pytest.MonkeyPatch, limit: PartitionLimit) -> None:
    part, store, tomorrow = Retention.USER_ACCESS, Store(), Instant(RECORD.at + audit_table.EVICTION_PROTECTION_S)
    monkeypatch.setitem(audit_table.PARTITION_LIMITS, part, limit)

    def flood(author: str, now: Instant) -> int:
        for count in range(100):
            if store.audit.find_retry_time(part, author, now) is not None:
                return count
            apply(store, (AppendAudit(evolve(RECORD, at=now, author=author, retention=part)),))
        raise AssertionError("never refused")

    assert [flood(author, RECORD.at) for author in ("@anna", "@bert", "@cleo", "@dora")] == [10, 10, 10, 0]
    # This record was admitted before its part of the log was full.
    apply(store, (AppendAudit(evolve(RECORD, retention=part)),))
    assert len(list_records(store)) == 31
    assert {store.audit.find_retry_time(part, author, Instant(9.0)) for author in ("@anna", "@dora")} == {tomorrow}
    assert [flood(author, tomorrow) for author in ("@anna", "@dora", "@emil")] == [10, 10, 10]
    assert [record.at for record in list_records(store)] == [tomorrow] * 30


@given(st.lists(st.tuples(st.sampled_from("abcd"), st.integers(0, 300), st.booleans()), max_size=60))
def test_log_is_bounded_and_the_same_after_a_snapshot(steps: list[tuple[str, int, bool]]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(audit_table, "PARTITION_LIMITS", dict.fromkeys(Retention, PartitionLimit(10, 2000)))
        patch.setattr(audit_table, "PAGE_RECORDS_MAX", 3)
        follower, restarted = Store(), Store()
        for author, length, takes_snapshot in steps:
            for store in (follower, restarted):
                apply(store, (AppendAudit(evolve(RECORD, author=author, detail="é" * length)),))
            if takes_snapshot:
                restarted.restore(decode_objects(encode_objects(restarted.dump())), restarted.version)
            assert restarted.dump() == follower.dump()
            assert len(list_records(follower)) <= 10
            assert sum(len(encode_transactions([(AppendAudit(one),)])) for one in list_records(follower)) <= 2000


def test_only_older_raft_members_block_audit_records() -> None:
    old = NodeDescription(hostname="old", version=7)
    promoted = Node(NodeId("p"), NodeSpec(desired_role=Role.MANAGER), Role.MANAGER, old)
    member = evolve(promoted, id=NodeId("m"), manager=ManagerStatus(RaftId(1), "m:4242"))
    store = Store()
    apply(store, (Create(promoted), Create(member)))
    assert not store.versions.supports(Feature.ACCESS_CONTROL)
    apply(store, (Delete(Kind.NODE, "m"),))
    assert store.versions.supports(Feature.ACCESS_CONTROL)


@pytest.mark.parametrize(
    "text", ["SWARM-1-abc-hunter2", "SWMKEY-1-hunter2", "o=addr=x,password=hunter2", "curl https://me:hunter2@host/"]
)
def test_credentials_in_the_wrong_place_are_masked(text: str) -> None:
    assert "hunter2" not in repr(sanitize_record(evolve(RECORD, objects=(f"token/{text}",), detail=text)))


def test_any_text_becomes_a_small_record_and_one_line() -> None:
    text = "\x1b[2J\n\ud800" * 100_000
    record = sanitize_record(evolve(RECORD, objects=(text,) * 1000, detail=text, retention=Retention.REJECTIONS))
    assert len(encode_transactions([(AppendAudit(record),)])) <= record.size_bytes < 2000
    assert format_record(record).isprintable()
