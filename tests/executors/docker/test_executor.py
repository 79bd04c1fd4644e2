"""Runs the executor conformance suite and container-specific tests against the Docker executor, using a real engine."""

from __future__ import annotations

import pytest

from swarm.testing.executor_suite import ExecutorSuite
from swarm.testing.files_suite import FilesSuite

pytestmark = pytest.mark.needs("engine")


class TestDockerExecutor(ExecutorSuite):
    """The conformance tests that every executor must pass."""


class TestDockerExecutorFiles(FilesSuite):
    """The conformance tests for secrets and configs."""
