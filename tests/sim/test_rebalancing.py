"""Tests rebalancing tasks onto nodes that join late."""

from __future__ import annotations

import pytest

from tests.sim.plants.rebalancing import rebalance_onto_late_node
from tests.sim.scenario_helpers import assert_no_violations


@pytest.mark.parametrize("seed", ["1", "2"])
def test_tasks_move_one_by_one_while_the_leader_is_lost(seed: str) -> None:
    assert_no_violations(seed, rebalance_onto_late_node)
