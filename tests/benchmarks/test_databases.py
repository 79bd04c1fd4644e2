"""Checks that the database benchmark fails if commits that must survive are missing. No real database is used."""

from __future__ import annotations

import time
from contextlib import nullcontext
from itertools import count
from typing import Any
from unittest.mock import MagicMock

import pytest

from benchmarks.databases import __main__ as benchmark

OLD, NEW = (-1e9, 0, 1), (1e18, 0, 2)


@pytest.mark.parametrize(
    ("part", "missing", "sums", "is_good"),
    [
        ("drain", [], "t", True),
        ("drain", [NEW], "t", False),
        ("drain", [], "f", False),
        ("loss", [NEW], "t", True),
        ("loss", [OLD], "t", False),
        ("loss", [], "f", False),
    ],
)
def test_benchmark_fails_only_if_required_data_is_missing(
    part: str, missing: list[Any], sums: str, is_good: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, clients, moments = MagicMock(), MagicMock(), count()

    def volumes(*words: str) -> list[Any]:
        copy = {"moment": next(moments), "paused_s": 0, "at": time.time()}
        return [{"volume": {"homes": [{"hostname": "w1"}], "copies": {"kept": [copy]}}}]

    cluster.ask = volumes
    clients.missing.return_value, clients.longest_gap_s.return_value = missing, 1.0
    monkeypatch.setattr(benchmark, "why_not", lambda: "")
    monkeypatch.setattr(benchmark, "create", lambda cluster: None)
    monkeypatch.setattr(benchmark, "machines", lambda names: nullcontext(cluster))
    monkeypatch.setattr(benchmark, "Clients", lambda *_: nullcontext(clients))
    monkeypatch.setattr(benchmark, "ask", lambda sql: [sums])
    monkeypatch.setattr(time, "sleep", lambda seconds: None)
    monkeypatch.setattr("sys.argv", ["databases", "--inside", part])
    with nullcontext() if is_good else pytest.raises(SystemExit, match="data are missing"):
        benchmark.main()
