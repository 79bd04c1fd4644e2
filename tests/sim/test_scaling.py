"""Tests autoscaling services in scripted scenarios."""

from __future__ import annotations

import pytest

from tests.sim.plants.scaling import autoscale_under_faults
from tests.sim.scenario_helpers import assert_no_violations


@pytest.mark.parametrize("seed", ["1", "2"])
def test_autoscaling_follows_load_despite_missing_metrics_and_new_leader(seed: str) -> None:
    assert_no_violations(seed, autoscale_under_faults)
