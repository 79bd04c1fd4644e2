"""Tests that the real daemons of a test leave nothing behind."""

from __future__ import annotations

import os
import signal
import subprocess
from pathlib import Path

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster, wait_until

pytestmark = pytest.mark.integration


def test_cleanup_kills_tasks_that_start_during_cleanup(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: a task that was restarted during cleanup kept sleeping for hours, and was counted among the next
    test's tasks.
    """
    look, started = LocalCluster.task_pids, list[subprocess.Popen[bytes]]()

    def start(cluster: LocalCluster) -> None:
        started.append(subprocess.Popen(["sleep", "60"], env={**os.environ, "OF": str(cluster.directory)}))
        wait_until(lambda: started[-1].pid in look(cluster), "it can be seen")

    def look_too_early(cluster: LocalCluster) -> list[int]:
        found = look(cluster)
        if len(started) == 1:
            start(cluster)
        return found

    try:
        with local_cluster() as cluster:
            monkeypatch.setattr(LocalCluster, "task_pids", look_too_early)
            start(cluster)
        # A dying process loses its environment, by which the cluster finds it, before it can be reaped.
        assert [process.wait() for process in started] == [-signal.SIGKILL] * 2
    finally:
        for process in started:
            process.kill()
            process.wait()


def test_cleanup_deletes_only_the_secrets_of_its_own_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.testing.daemons.list_task_file_roots", lambda *_: (tmp_path,))
    for node in ("mine", "another"):
        (tmp_path / node / "task" / "secrets").mkdir(parents=True)
    with local_cluster() as cluster:
        for name, text in {"m": '{"node_id": "mine"}', "damaged": "{", "nameless": '{"node_id": ""}'}.items():
            (cluster.directory / name).mkdir()
            (cluster.directory / name / "node.json").write_text(text)
    assert [path.name for path in tmp_path.iterdir()] == ["another"]
