"""Tests for what `cluster update` prints."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from swarm.commands.cluster import settings
from swarm.commands.common.context import Context
from swarm.model.specs import ClusterSettings


class Leader(Context):
    def ask_or_raise(self, request, timeout_s):
        return SimpleNamespace(id="c1", version=1, settings=getattr(request, "settings", ClusterSettings()))


@pytest.mark.parametrize("quiet", [False, True])
@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ({"task_history_limit": -1, "kept_entries": 9}, "Task history limit: 5 -> all\nKept entries: 500 -> 9\n"),
        ({"access_log": True}, "Access log: failed requests only -> all requests\n"),
        ({"task_history_limit": 5}, "nothing changed: the cluster already has these settings\n"),
    ],
)
def test_changes_go_to_stderr_and_only_the_id_to_stdout(flags, text, quiet, capsys):
    settings.update(Leader("", quiet=quiet), flags)
    assert capsys.readouterr() == ("c1\n", "" if quiet else text)
