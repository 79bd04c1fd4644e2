"""Tests that `swarm what-if lose` predicts the actual outcome. `python -m tests.sim.what_if` compares hundreds of
clusters.
"""

from __future__ import annotations

from tests.sim.what_if import compare_prediction

CLUSTERS = 4


def test_what_if_predicts_which_tasks_move() -> None:
    """One cluster may differ, because a machine can be lost at the same time as another change."""
    found = [compare_prediction(seed) for seed in range(CLUSTERS)]
    assert sum(one.is_same for one in found) >= CLUSTERS - 1, found
    assert sum(one.happened.total() for one in found) > 0
