"""Tasks that must never run twice, through whatever befalls their nodes."""

from __future__ import annotations

import pytest

from tests.sim.plants.leases import never_twice
from tests.sim.scenario_helpers import holds


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_no_two_tasks_of_a_slot_ever_run(seed: str) -> None:
    holds(seed, never_twice)
