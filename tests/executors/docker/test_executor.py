"""The docker executor against the suite and on what only containers have: a real engine, real containers."""

from __future__ import annotations

import pytest

from swarm.testing.executor_suite import ExecutorSuite
from swarm.testing.files_suite import FilesSuite

pytestmark = pytest.mark.needs("engine")


class TestDockerExecutor(ExecutorSuite):
    """Everything that is asked of any executor."""


class TestDockerExecutorFiles(FilesSuite):
    """Secrets and configs."""
