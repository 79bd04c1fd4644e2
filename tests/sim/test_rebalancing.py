"""Stories about machines that come late, and tasks that move there."""

from __future__ import annotations

import pytest

from tests.sim.plants.rebalancing import joined_late
from tests.sim.scenario_helpers import holds


@pytest.mark.parametrize("seed", ["1", "2"])
def test_tasks_move_one_by_one_while_the_leader_is_lost(seed: str) -> None:
    holds(seed, joined_late)
