"""Tests that the UI link reaches the user's browser without appearing in the process list."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from swarm.commands.ui.serve import open_in_browser

LINK = "http://127.0.0.1:1/#key=c0ffee"
OPENER = """#!/bin/sh
echo "$@" >{0}/arguments.new
cat "$1" >{0}/page
stat -c %a "$1" >{0}/mode
mv {0}/arguments.new {0}/arguments
"""


def test_link_is_passed_in_a_private_file_not_on_the_command_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opener = tmp_path / "xdg-open"
    opener.write_text(OPENER.format(tmp_path))
    opener.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with open_in_browser(LINK):
        while not (tmp_path / "arguments").exists():
            time.sleep(0.01)
    (page,) = (tmp_path / "arguments").read_text().split()
    assert "c0ffee" not in page
    assert LINK in (tmp_path / "page").read_text()
    assert (tmp_path / "mode").read_text().strip() == "600"
    assert not Path(page).exists()


def test_missing_browser_opener_is_not_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with open_in_browser(LINK):
        pass
