"""Tests that the ledger of backups reports each kind of violation, and accepts ordinary retention."""

import pytest

from tests.careless.backup_ledger import BackupLedger, Snapshot

REPOSITORY = "volumes/data"
FIRST = Snapshot(REPOSITORY, "c1", 2.0)


@pytest.fixture
def ledger() -> BackupLedger:
    """A ledger in which cluster c1 has acknowledged row a, made the backup `first`, and acknowledged row b."""
    ledger = BackupLedger()
    ledger.record_rows("c1", "a", 1.0)
    ledger.check_bucket({"first": FIRST}, {})
    ledger.record_rows("c1", "ab", 3.0)
    return ledger


def list_kinds(ledger: BackupLedger) -> list[str]:
    return [violation.partition(":")[0] for violation in ledger.violations]


@pytest.mark.parametrize(("found", "kinds"), [("a", []), ("ab", []), ("b", ["lost rows"]), (None, ["not restorable"])])
def test_backup_must_hold_the_earlier_rows(ledger, found, kinds):
    ledger.check_restore("the restore", "first", 2.0, found)
    assert list_kinds(ledger) == kinds


def test_cluster_may_replace_its_own_backup(ledger):
    ledger.check_bucket({"second": Snapshot(REPOSITORY, "c1", 4.0)}, {"first": "c1"})
    assert ledger.violations == []


@pytest.mark.parametrize(
    ("later", "deleter"),
    [
        (Snapshot(REPOSITORY, "c1", 4.0), "c2"),
        (Snapshot(REPOSITORY, "c2", 4.0), "c1"),
        (Snapshot("cluster", "c1", 4.0), "c1"),
        (Snapshot(REPOSITORY, "c1", 1.5), "c1"),
        (Snapshot(REPOSITORY, "c1", 6.0), "c1"),
    ],
    ids=[
        "by another cluster",
        "for another cluster's",
        "for another repository's",
        "for an older one",
        "for other data",
    ],
)
def test_other_deletions_are_violations(ledger, later, deleter):
    ledger.record_rows("c1", "x", 5.0)
    ledger.check_bucket({"second": later}, {"first": deleter})
    assert list_kinds(ledger) == ["deleted"]


def test_each_cluster_needs_its_own_check_after_each_damage(ledger):
    assert ledger.is_informed("c1")
    ledger.record_damage({})
    ledger.record_check("c2")
    assert (ledger.is_informed("c1"), ledger.is_informed("c2")) == (False, True)
    ledger.record_damage({})
    assert not ledger.is_informed("c2")
    ledger.check_bucket({}, {})
    assert ledger.violations == []
