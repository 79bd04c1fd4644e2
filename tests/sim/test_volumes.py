"""Stories with a plot about volumes."""

from __future__ import annotations

import pytest

from tests.sim.plants.volumes import cut_off, databases, drained
from tests.sim.plots import holds
from tests.sim.runner import VOLUMES, Setting


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_random_volume_story_keeps_every_acknowledged_write(seed: str) -> None:
    assert Setting(1, 3, 1.0, story=VOLUMES).checked(seed, twice=seed == "1").violations == []


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_a_database_has_its_data_and_one_writer_whatever_fails(seed: str) -> None:
    holds(f"database {seed}", databases)


def test_a_task_that_returns_with_its_node_makes_way_for_the_new_one() -> None:
    holds("cut off", cut_off)


@pytest.mark.parametrize("seed", ["1", "2"])
def test_a_database_moves_with_its_data_whoever_leads(seed: str) -> None:
    holds(f"drained {seed}", drained)
