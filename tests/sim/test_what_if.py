"""`swarm what-if lose` foresees what then happens. `python -m tests.sim.what_if` compares hundreds of clusters."""

from __future__ import annotations

from tests.sim.what_if import compare

CLUSTERS = 4


def test_the_same_tasks_move_in_simulated_clusters() -> None:
    """One may differ, since a machine can be lost in the moment of another change."""
    found = [compare(seed) for seed in range(CLUSTERS)]
    assert sum(one.is_same for one in found) >= CLUSTERS - 1, found
    assert sum(one.happened.total() for one in found) > 0
