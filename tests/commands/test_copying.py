"""Tests for arguments that `swarm cp` rejects before it sends any request."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.commands.common.context import Context, ExitCode
from swarm.commands.exec import copying


def test_a_source_in_a_task_needs_a_path(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The root directory of a plain process is the root directory of its node."""
    with pytest.raises(SystemExit) as end:
        copying.copy_files(Context(str(tmp_path / "swarm.sock")), "web.1:", str(tmp_path), preserve_ownership=False)
    assert end.value.code == ExitCode.USAGE
    assert "web.1:PATH" in capsys.readouterr().err
