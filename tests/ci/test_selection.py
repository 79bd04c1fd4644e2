"""The gate's selection reaches every test over time, and stays bounded for any change."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.ci import selection
from tests.ci.selection import ROOT, list_candidates, list_changed_paths, select_extra_step, select_files
from tests.order import COSTLY

RELEASED, MOVES = "tests/released/test_calls.py", "tests/integration/test_volume_moves.py"
FILES = [RELEASED, MOVES, *(f"tests/integration/test_log_{number}.py" for number in range(89))]
TURNS = st.integers(0, 10_000)


@given(TURNS, st.sets(st.sampled_from([*FILES, "swarm/logs.py", "tests/test_deleted.py"])))
def test_three_turns_select_every_file_and_no_change_exceeds_the_bound(turn: int, changed: set[str]) -> None:
    selections = [select_files(FILES, changed, turn + offset) for offset in range(3)]
    assert set().union(*selections) == set(FILES)
    assert all(RELEASED in files and len(files) <= 1 + 30 + selection.RELATED_FILES_MAX for files in selections)


@pytest.mark.parametrize("turn", range(3))
def test_change_selects_the_closest_files(turn: int) -> None:
    unchanged = select_files(FILES, [], turn)
    assert select_files(FILES, ["notes/logs.md", "swarm/cli.py"], turn) == unchanged
    assert set(select_files(FILES, ["swarm/plan/volumes/targets.py"], turn)) == {*unchanged, MOVES}
    assert MOVES in select_files(FILES, [MOVES, "swarm/logs/a.py", "swarm/logs/b.py"], turn)


def test_extra_steps_take_turns() -> None:
    assert select_extra_step(["swarm/cli.py"], 0) == ""
    changed = ["benchmarks/raft.py", "tests/needs.py"]
    assert [select_extra_step(changed, turn) for turn in (4, 5)] == ["benchmarks", "missing-tools"]


def test_tables_name_existing_paths() -> None:
    tables = (selection.ALWAYS, selection.IN_OTHER_STEPS, *selection.EXTRA_STEPS.values())
    assert [path for table in tables for path in table if not (ROOT / path).exists()] == []


def test_candidates_are_slow_or_have_needs() -> None:
    candidates = set(list_candidates(ROOT))
    assert candidates >= {RELEASED, MOVES, "tests/executors/docker/test_tasks.py"}
    assert candidates.isdisjoint({"tests/test_pages.py", "tests/sim/test_seeds.py", "tests/chaos/test_random.py"})


def test_costly_tests_exist_and_are_always_selected() -> None:
    selected = select_files(list_candidates(ROOT), [], 0)
    for file, prefixes in COSTLY.items():
        assert file in selected
        assert [prefix for prefix in prefixes if f"def {prefix}" not in (ROOT / file).read_text()] == []


@pytest.mark.needs("git")
def test_changed_paths_come_from_a_history_of_any_length(tmp_path: Path) -> None:
    assert list_changed_paths(tmp_path, "") == []
    git = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    for name in ("first", "second"):
        (tmp_path / name).touch()
        for arguments in (["init"], ["add", name], ["commit", "-m", name]):
            subprocess.run([*git, *arguments], cwd=tmp_path, check=True)
    assert list_changed_paths(tmp_path, "") == ["first", "second"]
    assert list_changed_paths(tmp_path, "HEAD~") == ["second"]
