"""Tests that the careless operator's oracle reports each kind of loss, and nothing else."""

from tests.careless.ledger import Ledger


def start_server(ledger, name, found, *rows):
    session = ledger.open_session(name, lambda: found)
    for row in rows:
        ledger.record_write(session, lambda row=row: row)
    return session


def test_successor_with_all_rows_is_accepted():
    ledger = Ledger()
    start_server(ledger, "old", [], "a", "b")
    start_server(ledger, "new", ["a", "b", "unacknowledged"], "c")
    assert (ledger.violations, ledger.count_original_rows()) == ([], 3)


def test_missing_row_is_reported():
    ledger = Ledger()
    start_server(ledger, "old", [], "a", "b")
    start_server(ledger, "new", ["a"])
    assert ledger.violations == ["lost rows: new lacks 1 of 2 acknowledged rows"]


def test_write_to_a_predecessor_is_reported():
    ledger = Ledger()
    old = start_server(ledger, "old", [], "a")
    start_server(ledger, "new", ["a"], "b")
    ledger.record_write(old, lambda: "c")
    assert ledger.violations == ["two writers: old and new both accept writes for one database"]


def test_empty_database_is_reported_unless_announced():
    ledger = Ledger()
    start_server(ledger, "old", [], "a")
    start_server(ledger, "silent", [], "b")
    ledger.allows_other_database = True
    start_server(ledger, "announced", [], "c")
    assert ledger.violations == ["left behind: silent accepts writes without the original rows"]


def test_row_that_vanishes_from_a_running_server_is_reported_at_the_end():
    ledger, stored = Ledger(), []
    start_server(ledger, "only", stored, "a", "b")
    stored.append("a")
    ledger.audit_original()
    assert ledger.violations == ["lost rows: at the end, only lacks 1 of 2 acknowledged rows"]


def test_only_processes_with_the_same_sqlite_file_may_write_together():
    ledger = Ledger()
    with ledger.share_file(ledger.open_session("one", list), "file") as one:
        ledger.record_write(one, lambda: "a")
        with ledger.share_file(ledger.open_session("two", lambda: ["a"]), "file") as two:
            ledger.record_write(two, lambda: "b")
        ledger.record_write(one, lambda: "c")
        assert ledger.violations == []
        with ledger.share_file(ledger.open_session("three", lambda: ["a", "b", "c"]), "copy") as three:
            ledger.record_write(three, lambda: "d")
        ledger.record_write(one, lambda: "e")
    assert ledger.violations == ["two writers: one and three both accept writes for one database"]
