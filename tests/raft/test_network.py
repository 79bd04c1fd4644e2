"""Tests clusters of Raft cores under message loss, reordering and duplication, crashes with unflushed writes,
partitions, and membership changes.

The properties from figure 3 of the paper are checked after every step: Election Safety, Leader Append-Only, Log
Matching, Leader Completeness, and State Machine Safety.
"""

from __future__ import annotations

import pytest

from tests.examples import examples
from tests.raft.net import Network

STEPS = 2000


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("seed", range(20))
def test_no_invariant_breaks_and_the_cluster_converges(seed: int, size: int) -> None:
    net = Network(seed, size)
    for _ in range(examples(STEPS)):
        net.step()
    net.settle()
