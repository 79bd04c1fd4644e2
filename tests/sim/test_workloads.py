"""Tests that services start in order and that jobs run on schedule, despite faults."""

from __future__ import annotations

import pytest

from tests.sim.plants.workloads import run_cron_job_under_faults, start_services_in_order
from tests.sim.scenario_helpers import assert_no_violations


@pytest.mark.parametrize("seed", ["1", "2"])
def test_services_start_in_order_even_after_a_power_failure(seed: str) -> None:
    assert_no_violations(f"order {seed}", start_services_in_order)


@pytest.mark.parametrize("seed", ["1", "2"])
def test_job_runs_exactly_once_per_due_time(seed: str) -> None:
    assert_no_violations(f"schedule {seed}", run_cron_job_under_faults)
