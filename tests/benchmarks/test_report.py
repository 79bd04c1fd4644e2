"""Tests the report's checks, storage and rendering. No benchmark runs here."""

from __future__ import annotations

import compileall
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from benchmarks._compare import format_ratio, run_in_turns
from benchmarks.availability.results import Results
from benchmarks.nomad import measure_tree_pss_mb
from benchmarks.report import __main__ as report
from benchmarks.report import host, page, tables
from benchmarks.report.sections import SECTIONS

RUN = {
    "started_at": "2026-01-01 10:00 UTC",
    "commit": "0123abcd",
    "machine": "2 cores",
    "system": "Debian",
    "versions": {"Python": "3.11.7"},
    "load_average": 0.1,
    "busy_percent": 1.0,
    "is_busy": False,
    "is_short": False,
}


def test_page_shows_the_stored_results() -> None:
    """If this fails after a change to a table's format, run `python -m benchmarks.report --render`."""
    text = page.PAGE.read_text()
    assert page.render_page(text, page.load_records(page.RESULTS), Results.load(page.RESULTS)) == text


def test_only_the_content_of_blocks_is_replaced() -> None:
    text = "a\n<!-- report: x -->\nold\n<!-- end -->\nb\n<!-- report: y -->\n<!-- end -->\nc\n"
    expected = "a\n<!-- report: x -->\n\n\\1\n\n<!-- end -->\nb\n<!-- report: y -->\n\n2\n\n<!-- end -->\nc\n"
    assert page.replace_blocks(text, {"x": "\\1", "y": "2"}) == expected


@pytest.mark.parametrize("names", [(), ("x", "x"), ("x", "y")])
def test_missing_repeated_or_unknown_block_is_rejected(names: tuple[str, ...]) -> None:
    with pytest.raises(ValueError, match="the page has the blocks"):
        page.replace_blocks("".join(f"<!-- report: {name} -->\n<!-- end -->\n" for name in names), {"x": ""})


def test_repeated_section_is_shown_with_its_own_run() -> None:
    later = {**RUN, "started_at": "2026-01-01 11:00 UTC", "is_busy": True}
    first, second = tables.render_runs({"idle": later, "etcd": RUN, "nomad": RUN}).split("separate run: `idle`.")
    assert first.count("10:00") == second.count("11:00") == 1
    assert "Machine" in first and "Machine" not in second
    assert "was busy" in second and "was busy" not in first


def test_short_run_is_marked() -> None:
    assert "not measurements" in tables.render_runs({"idle": {**RUN, "is_short": True}})


def test_ratio_pairs_the_samples_of_each_round() -> None:
    assert format_ratio([1, 2, 9], [2, 8, 3]) == "0.50 (0.25 to 3.00)"


def test_contenders_alternate() -> None:
    clock = iter(range(4))
    assert run_in_turns(dict.fromkeys("ab", lambda _: next(clock)), 2) == {"a": [0, 3], "b": [1, 2]}


@pytest.mark.parametrize(("value", "text"), [(0.041, "0.04"), (9.999, "10.0"), (99.96, "100"), (11165.2, "11,165")])
def test_number_format(value: float, text: str) -> None:
    assert tables.format_number(value) == text


def test_disk_waits_and_stolen_time_count_as_busy() -> None:
    before, after = "cpu 5 0 5 100 0 0 0 0 0 0\ncpu0 1", "cpu 15 0 10 175 5 0 0 5 9 0\ncpu0 1"
    assert host.compute_busy_percent(before, after) == 25


@pytest.mark.parametrize(
    ("output", "version"),
    [("Nomad v1.11.3\nBuildDate", "1.11.3"), ("Docker version 20.10.24+dfsg1, build 5d6", "20.10.24"), ("", "unknown")],
)
def test_version_is_parsed(output: str, version: str) -> None:
    assert host.parse_version(output) == version


def test_memory_includes_descendants() -> None:
    child = "import sys; data = b'x' * 30_000_000; print(flush=True); sys.stdin.read()"
    parent = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {child!r}])"
    with subprocess.Popen([sys.executable, "-c", parent], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        assert 30 < measure_tree_pss_mb(process.pid) < 70


@pytest.fixture
def options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the options for a copy of the page and its results, on a host that seems idle and fully equipped."""
    shutil.copy(page.PAGE, tmp_path / "page.md")
    shutil.copytree(page.RESULTS, tmp_path / "results")
    monkeypatch.setattr(compileall, "compile_dir", lambda *_, **__: True)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(shutil, "which", lambda name: name)
    monkeypatch.setattr(host, "measure_busy_percent", lambda: 0.0)
    monkeypatch.setattr(host, "describe_host", lambda programs: RUN)
    monkeypatch.setattr(report, "build_isolated_command", lambda *_: [sys.executable, "-c", "exit('it broke')"])
    return ["--page", str(tmp_path / "page.md"), "--results", str(tmp_path / "results")]


def test_missing_programs_are_named_with_their_packages(options: list[str], monkeypatch: Any, capsys: Any) -> None:
    monkeypatch.setattr(shutil, "which", lambda name: None)
    assert report.main(options) == 2
    errors = capsys.readouterr().err
    assert "conda-forge nomad" in errors and "apt-get install etcd-server" in errors


def test_busy_host_is_refused(options: list[str], monkeypatch: Any, capsys: Any) -> None:
    monkeypatch.setattr(host, "measure_busy_percent", lambda: 60.0)
    assert report.main(options) == 2
    assert "60% busy" in capsys.readouterr().err


def test_failed_section_is_repeated_without_the_others(
    options: list[str], tmp_path: Path, monkeypatch: Any, capsys: Any
) -> None:
    assert report.main([*options, "failover"]) == 1
    errors = capsys.readouterr().err
    assert "it broke" in errors and errors.endswith("benchmarks.report failover\n")
    assert (tmp_path / "page.md").read_text() == page.PAGE.read_text()
    assert set(page.load_records(tmp_path / "results")) == set(SECTIONS) - {"failover"}

    results = json.dumps({"downtimes_s": {"kill": [1.0, 2.0, 77.0]}, "failed_calls": []})
    script = f"import pathlib, sys; pathlib.Path(sys.argv[1]).write_text({results!r})"
    monkeypatch.setattr(report, "build_isolated_command", lambda *words: [sys.executable, "-c", script, words[-1]])
    monkeypatch.setattr(host, "measure_busy_percent", lambda: 60.0)
    assert report.main([*options, "--allow-busy", "failover"]) == 0
    text = (tmp_path / "page.md").read_text()
    assert "| Killed (SIGKILL) | 3 | 2.00 s | 77.0 s |" in text and "CPUs 60% busy" in text
