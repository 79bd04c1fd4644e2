"""Tests how `--after` is parsed and how `svc inspect` displays it."""

from __future__ import annotations

import pytest

from swarm.commands.services.after import apply_after_flags, format_dependencies, parse_dependency
from swarm.model.specs import Dependency, StartCondition

STARTED, HEALTHY, COMPLETED = StartCondition


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("db", Dependency("db")),
        ("db=started", Dependency("db")),
        ("db=Healthy", Dependency("db", HEALTHY)),
        ("db=healthy:2", Dependency("db", HEALTHY, 2)),
        ("import=completed", Dependency("import", COMPLETED)),
    ],
)
def test_each_after_form_is_parsed_and_round_trips(text: str, wanted: Dependency) -> None:
    assert parse_dependency(text) == wanted
    assert parse_dependency(format_dependencies([wanted])) == wanted


@pytest.mark.parametrize(
    "text",
    [
        "",
        "=healthy",
        "db=",
        "db=running",
        "db=started:1",
        "db=healthy:",
        "db=healthy:0",
        "db=healthy:x",
        "db=completed:1",
    ],
)
def test_invalid_after_value_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="--after "):
        parse_dependency(text)


def test_update_adds_replaces_and_removes_dependencies_by_name() -> None:
    stored = [
        Dependency("db"),
        Dependency("cache", HEALTHY),
        Dependency("shop_db", is_required=False, is_followed=True),
    ]
    assert apply_after_flags({}, stored) == tuple(stored)
    flags = {"after_add": ["DB=healthy:1", "queue"], "after_rm": ["Cache=healthy"]}
    assert apply_after_flags(flags, stored) == (Dependency("DB", HEALTHY, 1), stored[2], Dependency("queue"))
    assert format_dependencies(stored) == "db, cache=healthy, shop_db (if it exists, follows its updates)"
    with pytest.raises(ValueError, match="--after-rm queue: there is no such entry"):
        apply_after_flags({"after_rm": ["queue"]}, stored)
