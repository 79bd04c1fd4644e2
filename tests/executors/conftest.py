"""Shared fixtures for executor tests: a Docker harness (the default, which a module may override) and a process executor."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm.executors.process import ProcessExecutor
from tests.executors.docker.world import DockerHarness


@pytest.fixture
def harness(busybox_image: str, tmp_path: Path) -> DockerHarness:
    return DockerHarness(busybox_image, tmp_path / "files")


@pytest.fixture
def executor(tmp_path: Path) -> ProcessExecutor:
    return ProcessExecutor(str(tmp_path / "process"), env=os.environ)
