"""Tests the checks that create no container. Uses a real engine."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.host_checks import HostChecker
from swarm.model.reports.host_checks import PathFacts
from swarm.ports.volumes import directory_probe
from tests.executors.docker.world import DockerHarness


@pytest.mark.needs("engine")
async def test_engine_decides_which_paths_exist(
    harness: DockerHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directory_probe, "is_missing", lambda path: True)  # as if the daemon saw another file system
    (tmp_path / "dangling").symlink_to("nowhere")
    present, missing = (str(tmp_path), "/dev/null"), (f"{tmp_path}/absent", f"{tmp_path}/dangling")
    assert await harness.executor().check_paths([*present, *missing]) == PathFacts(present, missing)
    assert not (tmp_path / "absent").exists()


async def test_no_path_is_missing_while_the_engine_is_down(tmp_path: Path) -> None:
    checker = HostChecker(Engine({"DOCKER_HOST": f"unix://{tmp_path}/engine.sock"}))
    assert await checker.check_paths([str(tmp_path), f"{tmp_path}/absent"]) == PathFacts((str(tmp_path),))
