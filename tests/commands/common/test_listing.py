"""Tests for Docker-style format templates and filters in list commands."""

from __future__ import annotations

import json
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.common.context import Context
from swarm.commands.common.listing import Listing, apply_filters, format_labels, show_list

FRUIT = [("f1", "apple", {"colour": "red"}), ("f2", "apricot", {"colour": "orange", "stone": ""}), ("g3", "pear", {})]
LISTING = Listing[Any](
    ("ID", "NAME", "CURRENT STATE", "RUNS"),
    lambda views: [(view[0], view[1], "Ripe", "") for view in views],
    lambda view: str(view[0]),
    {"id": lambda view: [view[0]], "name": lambda view: [view[1]], "label": lambda view: format_labels(view[2])},
)


@pytest.mark.parametrize(
    ("format", "lines"),
    [
        ("{{.Name}}", ["apple", "apricot", "pear"]),
        ("{{ .ID }}\\t{{.currentstate}}!{{.Image}}", ["f1\tRipe!", "f2\tRipe!", "g3\tRipe!"]),
        ("{{json .Name}}", ['"apple"', '"apricot"', '"pear"']),
        ("table {{.Name}}\\t{{.ID}}", ["NAME     ID", "apple    f1", "apricot  f2", "pear     g3"]),
    ],
)
def test_template_prints_one_line_per_entry(format: str, lines: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    show_list(Context("", format), FRUIT, LISTING)
    assert capsys.readouterr().out.splitlines() == lines


def test_template_can_show_filter_keys(capsys: pytest.CaptureFixture[str]) -> None:
    """Regression test: `node ls --format '{{.Availability}}'`, which Docker supports, was rejected."""
    listing = evolve(LISTING, keys={**LISTING.keys, "colour": lambda view: [view[2].get("colour", "")]})
    show_list(Context("", "table {{.Name}}\\t{{.Colour}}"), FRUIT, listing)
    assert capsys.readouterr().out.splitlines() == ["NAME     COLOUR", "apple    red", "apricot  orange", "pear"]
    show_list(Context("", "table {{.Colour}}"), [], listing)
    assert capsys.readouterr().out == "COLOUR\n"


def test_json_of_an_entry_has_all_columns(capsys: pytest.CaptureFixture[str]) -> None:
    show_list(Context("", "{{json .}}", filters=("id=f1",)), FRUIT, LISTING)
    assert json.loads(capsys.readouterr().out) == {"ID": "f1", "Name": "apple", "CurrentState": "Ripe", "Runs": ""}


@pytest.mark.parametrize(
    ("context", "words"),
    [
        (Context("", "{{.Nmae}}"), "{{.Nmae}} is not a column: use {{.ID}}, {{.Name}}"),
        (Context("", "{{if .Name}}x{{end}}"), "supports only columns"),
        (Context("", filters=("colour=red",)), "use KEY=VALUE with id, name, label"),
        (Context("", filters=("name",)), "use KEY=VALUE"),
    ],
)
def test_unknown_template_field_or_filter_is_rejected(
    context: Context, words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as end:
        show_list(context, FRUIT, LISTING)
    assert (end.value.code, words in capsys.readouterr().err) == (2, True)


@pytest.mark.parametrize(
    ("filters", "kept"),
    [
        ([], "f1 f2 g3"),
        (["name=ap"], "f1 f2"),
        (["name=pear", "name=apple"], "f1 g3"),
        (["name=ap", "label=colour=red"], "f1"),
        (["label=stone"], "f2"),
        (["label=colour=blue"], ""),
    ],
)
def test_filters_match_any_value_of_every_key(
    filters: list[str], kept: str, capsys: pytest.CaptureFixture[str]
) -> None:
    show_list(Context("", quiet=True, filters=tuple(filters)), FRUIT, LISTING)
    assert capsys.readouterr().out.split() == kept.split()


@given(st.lists(st.sampled_from(["id=f", "name=a", "name=p", "label=colour", "label=stone="]), max_size=4))
def test_filtering_is_idempotent_and_more_keys_only_narrow(filters: list[str]) -> None:
    kept = apply_filters(FRUIT, filters, LISTING.keys)
    assert apply_filters(kept, filters, LISTING.keys) == kept
    assert all(view in kept for view in apply_filters(FRUIT, [*filters, "id=f"], LISTING.keys)) or "id=f" in filters
