"""Provides the fixtures for the chaos tests."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator

import pytest

from tests.chaos.cluster import ChaosCluster, chaos_cluster


@pytest.fixture(scope="session", autouse=True)
def cleans_up_when_terminated() -> Iterator[None]:
    """Make SIGTERM, for example from a CI timeout, act like Ctrl-C, so that daemons, namespaces and mounts are removed
    first.
    """
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    yield
    signal.signal(signal.SIGTERM, before)


@pytest.fixture
def tell(capsys: pytest.CaptureFixture[str]) -> Callable[[str], None]:
    """A function that prints a progress line to the terminal, bypassing pytest's capture."""

    def say(text: str) -> None:
        with capsys.disabled():
            print(f"\nchaos: {text}", end="", file=sys.stderr, flush=True)

    return say


@pytest.fixture(scope="session")
def three() -> Iterator[ChaosCluster]:
    """A shared cluster of three managers, the last with a small disk, for tests that leave it unchanged."""
    with chaos_cluster(managers=3, workers=0, small_disks=1) as found:
        yield found
