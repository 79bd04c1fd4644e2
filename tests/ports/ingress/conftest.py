"""Provides the `rig` fixture, which runs the real HAProxy."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ports.ingress.rig import Rig, open_rig


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    """A proxy in a network namespace. The test must be marked with `needs("netns", "haproxy")`."""
    with open_rig(tmp_path) as opened:
        yield opened
