"""Tests where `swarm volume export` writes, when its stream is complete and when it breaks."""

from __future__ import annotations

import os
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from swarm.commands.common.context import Context, ExitCode
from swarm.commands.volumes import archives
from swarm.wire.messages.exec import ExecOutput

START = [ExecOutput(notice="taking a snapshot"), ExecOutput(), ExecOutput(b"new")]


def export(monkeypatch, path, items):
    """Run an export whose node sends these items."""
    remaining = iter(items)
    client = SimpleNamespace(start=lambda name, spec: None, next_output=lambda: next(remaining, None))
    monkeypatch.setattr(archives, "ExecClient", lambda socket: nullcontext(client))
    archives.export_volume(Context("unused"), "data", str(path), "")


def test_file_is_replaced_only_by_a_complete_archive(monkeypatch, tmp_path, capsys):
    (path := tmp_path / "data.tar").write_text("old")
    with pytest.raises(SystemExit) as broken:
        export(monkeypatch, path, START)
    assert broken.value.code == ExitCode.UNREACHABLE and path.read_text() == "old"
    export(monkeypatch, path, [*START, ExecOutput(b"warning: skipped\n", is_error=True), ExecOutput(exit_code=0)])
    assert path.read_text() == "new" and os.listdir(tmp_path) == ["data.tar"]
    assert "warning: skipped" in capsys.readouterr().err


def test_terminal_is_refused(monkeypatch):
    descriptors = os.openpty()
    try:
        with pytest.raises(SystemExit) as refused:
            export(monkeypatch, os.ttyname(descriptors[1]), START)
    finally:
        for descriptor in descriptors:
            os.close(descriptor)
    assert refused.value.code == ExitCode.USAGE
