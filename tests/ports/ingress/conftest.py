"""Provides the rig for tests with the real HAProxy."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ports.ingress.rig import Rig, open_rig


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    """A proxy in a network namespace. The test must declare the needs `netns` and `haproxy`."""
    with open_rig(tmp_path) as opened:
        yield opened
