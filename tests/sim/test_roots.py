"""Tests that no node is locked out when the root is rotated while machines join and leave."""

from __future__ import annotations

import pytest

from tests.sim.plants.roots import rotate_root_under_faults, rotate_root_with_absent_worker
from tests.sim.scenario_helpers import assert_no_violations


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_repeated_root_rotation_survives_node_churn(seed: str) -> None:
    assert_no_violations(seed, rotate_root_under_faults)


def test_worker_that_missed_rotation_rejoins_and_old_tokens_are_rejected() -> None:
    assert_no_violations("1", rotate_root_with_absent_worker)
