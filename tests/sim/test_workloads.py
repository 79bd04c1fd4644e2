"""Services start in order, and jobs on time, whatever fails."""

from __future__ import annotations

import pytest

from tests.sim.plants.workloads import in_order, on_time
from tests.sim.scenario_helpers import holds


@pytest.mark.parametrize("seed", ["1", "2"])
def test_services_start_in_order_also_after_a_power_failure(seed: str) -> None:
    holds(f"order {seed}", in_order)


@pytest.mark.parametrize("seed", ["1", "2"])
def test_a_job_runs_once_each_time_it_is_due(seed: str) -> None:
    holds(f"schedule {seed}", on_time)
