"""Stories about services that choose their own number of tasks."""

from __future__ import annotations

import pytest

from tests.sim.plants.scaling import scaled_by_load
from tests.sim.scenario_helpers import holds


@pytest.mark.parametrize("seed", ["1", "2"])
def test_a_service_follows_its_load_through_silence_and_a_new_leader(seed: str) -> None:
    holds(seed, scaled_by_load)
