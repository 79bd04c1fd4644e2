"""The root is replaced while machines come and go, and nobody is locked out."""

from __future__ import annotations

import pytest

from tests.sim.plants.roots import replaced_in_trouble, replaced_while_one_is_away
from tests.sim.scenario_helpers import holds


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_a_root_is_replaced_again_and_again_while_machines_come_and_go(seed: str) -> None:
    holds(seed, replaced_in_trouble)


def test_a_worker_that_missed_it_comes_back_and_old_tokens_are_worthless() -> None:
    holds("1", replaced_while_one_is_away)
