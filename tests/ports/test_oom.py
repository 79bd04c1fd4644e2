"""Tests that a program behaves the same when it is started without the daemon's protection from the OOM killer."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm.ports import oom, threads

SHOW_SCORE = ("cat", "/proc/self/oom_score_adj")


@pytest.fixture(autouse=True)
def protected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(oom, "_ordinary_score", 1000)


async def test_only_protected_children_keep_the_score() -> None:
    assert (await threads.run_process(SHOW_SCORE, capture_stdout=True)).stdout == b"1000\n"
    kept = await threads.run_process(SHOW_SCORE, capture_stdout=True, is_protected=True)
    assert int(kept.stdout) == oom._read_score(os.getpid())


async def test_missing_program_raises_as_usual() -> None:
    with pytest.raises(FileNotFoundError):
        await threads.run_process(["no-such-program"])


async def test_relative_program_gets_variables_that_a_shell_would_drop(tmp_path: Path) -> None:
    (tmp_path / "cat").symlink_to("/bin/cat")
    command = ["./cat", SHOW_SCORE[1], "/proc/self/environ"]
    done = await threads.run_process(command, env={"log.level": "a b"}, cwd=str(tmp_path), capture_stdout=True)
    assert done.stdout.startswith(b"1000\n") and b"log.level=a b\0" in done.stdout
