"""Provides a small cluster for each module of service tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from swarm.testing.daemons import local_cluster
from tests.integration.services import Services


@pytest.fixture(scope="module")
def swarm() -> Iterator[Services]:
    """Start a manager and two workers in zones a and b. The first worker has two GPUs."""
    with local_cluster() as cluster:
        cluster.start("m")
        cluster.start("w1", "worker", "--label", "zone=a", "--generic-resource", "gpu=one,gpu=two")
        cluster.start("w2", "worker", "--label", "zone=b")
        yield Services(cluster)
