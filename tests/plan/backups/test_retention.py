"""Tests the syntax of retention rules, and the selection of the backups to keep."""

from __future__ import annotations

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.backups.policy import DEFAULT_RETENTION, KEEP_ALL, Retention
from swarm.model.backups.repositories import Backup
from swarm.model.rules.backup_policies import format_retention, parse_retention
from swarm.plan.backups.retention import list_expired_backups, select_kept_backups
from tests.plan.backups.world import BackupWorld

NEW_YEAR = 1_798_761_600
"""2027-01-01 00:00 UTC, which is in week 53 of 2026."""
RULES = st.builds(Retention, *[st.integers(0, 4)] * 6)
OFFSETS_S = st.one_of([st.integers(-span_s, span_s) for span_s in (10_000, 1_000_000, 100_000_000)])
HISTORIES = st.sets(OFFSETS_S, max_size=25).map(
    lambda offsets: [Backup("r", str(offset), NEW_YEAR + offset) for offset in sorted(offsets, reverse=True)]
)


def select_slowly(backups, rule):
    """Group the backups by period, and keep the newest of each of the latest groups."""
    if rule.keeps_all:
        return {backup.snapshot for backup in backups}
    counts = {
        "%Y%m%d%H%M%S": rule.last,
        "%Y%m%d%H": rule.hourly,
        "%Y%m%d": rule.daily,
        "%G%V": rule.weekly,
        "%Y%m": rule.monthly,
        "%Y": rule.yearly,
    }
    kept = set()
    for pattern, count in counts.items():
        periods = {}
        for backup in backups:
            periods.setdefault(time.strftime(pattern, time.gmtime(backup.at)), []).append(backup)
        for period in sorted(periods, reverse=True)[:count]:
            kept.add(max(periods[period], key=lambda backup: backup.at).snapshot)
    return kept


@given(HISTORIES, st.lists(RULES, min_size=1, max_size=3))
def test_selection_matches_the_slow_twin_and_is_stable(backups, rules):
    kept = select_kept_backups(backups, rules)
    assert kept == set().union(*[select_slowly(backups, rule) for rule in rules])
    assert not backups or backups[0].snapshot in kept
    assert select_kept_backups([backup for backup in backups if backup.snapshot in kept], rules) == kept


@given(RULES)
def test_formatted_rule_parses_to_itself(rule):
    assert parse_retention(format_retention(rule)) == rule


def test_all_units_are_parsed():
    assert parse_retention("6m, 7D,4w,24h,2y,3") == Retention(3, 24, 7, 4, 6, 2)
    assert parse_retention(" ALL") == KEEP_ALL


@pytest.mark.parametrize(
    ("text", "error"),
    [
        *[(text, "not a retention rule") for text in ("", "7x", "7d,", "-1d", "all,7d", "\u0667d", "9" * 5000)],
        ("7d,3d", "same unit"),
        ("0d", "between 1 and 1000"),
        ("1001", "between 1 and 1000"),
    ],
    ids=range(10),
)
def test_invalid_rule_is_rejected(text, error):
    with pytest.raises(ValueError, match=error):
        parse_retention(text)


def test_nothing_expires_without_a_rule_or_if_any_rule_keeps_all():
    world = BackupWorld()
    old, _ = world.add_backup("00000001", 1.0), world.add_backup("00000002", 2.0)
    for rules, count in [([], 0), ([Retention(last=1), KEEP_ALL], 0), ([Retention(last=1)], 1)]:
        assert len(list_expired_backups(world.store, old.repository, rules, world.now)) == count


def test_default_rule_keeps_an_earlier_backup_of_the_same_day():
    world = BackupWorld()
    backups = [world.add_backup(f"0000000{number}", float(number)) for number in range(1, 7)]
    (expired,) = list_expired_backups(world.store, backups[0].repository, [DEFAULT_RETENTION], world.now)
    assert expired.snapshot == backups[0].snapshot
