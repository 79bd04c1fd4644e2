"""Tests what `swarm backup` says about the data that its file lacks. No daemon runs."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from swarm.commands.local.backup import save_backup
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.volumes.local import Volume
from swarm.wire.messages.control import BackupPart
from swarm.wire.messages.volumes import VolumeView


@pytest.mark.parametrize(
    ("reply", "warns"),
    [
        ([VolumeView(Volume("data"), ("w1",), ("db",))], True),
        ([VolumeView(Volume("data"), ("w1",), ("db",), backups=(Mock(),))], False),
        ([VolumeView(Volume("data"), ("w1",), ("db",), made=Mock())], False),
        ([VolumeView(Volume("data"), ("w1",))], False),
        ([VolumeView(Volume("data"), (), ("db",))], False),
        (SwarmError(ErrorCode.UNAVAILABLE, "no leader"), False),
    ],
    ids=["unprotected", "backed up", "CSI", "unused", "on no node", "unknown"],
)
def test_volumes_without_backups_are_named(reply, warns, tmp_path, capsys):
    context = Mock(ask_or_raise=Mock(side_effect=[reply]))
    context.stream.return_value = [BackupPart(b"state", "c", 1, 1.0, True)]
    save_backup(context, str(tmp_path / "file"), None, force=False)
    assert (tmp_path / "file").exists()
    assert ("these volumes are not backed up: data;" in capsys.readouterr().err) == warns
