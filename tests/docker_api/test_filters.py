"""Tests for the filters of list endpoints."""

from __future__ import annotations

import json
import time

import pytest

from swarm.docker_api.filters import parse_filters_with_any_keys, parse_until_filter
from swarm.model.ids import Instant
from swarm.runtime.errors import SwarmError

NOW = Instant(1_798_000_000.0)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("net1", ["net1", "net10", "mynet1"]),
        ("^net1$", ["net1"]),
        ("^net", ["net1", "net10", "net.x"]),
        ("net.x", ["net.x"]),
        ("^(net1|net10)$", ["net1", "net10"]),
        ("^(?:my)?net.*?$", ["net1", "net10", "mynet1", "net.x"]),
        ("[", []),
        ("a{99999999999}", []),
        ("", ["net1", "net10", "mynet1", "net.x"]),
    ],
)
def test_network_name_filter_is_a_regular_expression(text: str, found: list[str]) -> None:
    filters = parse_filters_with_any_keys(f'{{"name":["{text}"]}}')
    assert [name for name in ("net1", "net10", "mynet1", "net.x") if filters.matches_regex("name", name)] == found


@pytest.mark.parametrize(
    "text", ["(a+)+$", "(a|aa)*$", "(a|a){9}b", "a*a*a*a*b", "a" * 300, "a?" * 30 + "a" * 30, "(a|a)" * 40 + "b"]
)
def test_expensive_regular_expression_is_rejected_quickly(text: str) -> None:
    began = time.process_time()
    with pytest.raises(SwarmError, match="too complex"):
        parse_filters_with_any_keys(f'{{"name":["{text}"]}}').matches_regex("name", "a" * 63)
    assert time.process_time() - began < 1


@pytest.mark.parametrize(
    ("text", "at"),
    [
        ("", NOW),
        ("24h", NOW - 86400),
        ("1h30m", NOW - 5400),
        ("1.5h", NOW - 5400),
        ("1797000000", 1_797_000_000),
        ("2026-12-01T00:00:00+00:00", 1_796_083_200),
    ],
)
def test_until_is_a_time_or_an_age(text: str, at: float) -> None:
    filters = parse_filters_with_any_keys(f'{{"until":["{text}"]}}' if text else "{}")
    assert parse_until_filter(filters, NOW) == at


@pytest.mark.parametrize("text", ["soon", "", "9" * 5000, "9" * 5000 + "h", "nan", "2026-13-01"])
def test_invalid_until_filter_is_rejected(text: str) -> None:
    with pytest.raises(SwarmError, match="a duration like 24h"):
        parse_until_filter(parse_filters_with_any_keys(f'{{"until":["{text}"]}}'), NOW)


def test_multiple_until_values_are_rejected() -> None:
    with pytest.raises(SwarmError, match="only one value"):
        parse_until_filter(parse_filters_with_any_keys('{"until":["24h","48h"]}'), NOW)


@pytest.mark.parametrize(
    "values",
    [
        [("(" + "|" * 80 + ")") * 3 + "!"],
        ["(" + "|" * 200 + ").*.*!"],
        ["(?x)(.|.) *!"],
        [f".*.*.*{number}" for number in range(10)],
        [f"net{number}" for number in range(101)],
    ],
    ids=["groups", "group and repetitions", "verbose mode", "sum of values", "number of values"],
)
def test_alternatives_are_limited_across_all_values(values: list[str]) -> None:
    with pytest.raises(SwarmError, match="too complex"):
        parse_filters_with_any_keys(json.dumps({"name": values})).matches_regex("name", "abc")


def test_long_list_of_alternatives_is_accepted() -> None:
    names = "|".join(f"net{number}" for number in range(40))
    assert parse_filters_with_any_keys(json.dumps({"name": [names, f"^({names}).*$"]})).matches_regex("name", "net39")


def test_number_of_filter_values_is_limited() -> None:
    with pytest.raises(SwarmError, match="2002 values"):
        parse_filters_with_any_keys(json.dumps({"label": ["a"] * 1_001, "id": ["a"] * 1_001}))
