"""Replays the careless operator's stories that have found a fault."""

import pytest

from swarm.testing.world import run_world
from tests.careless.simulated import CarelessStory
from tests.careless.stack_file import Storage

SEEDS = {
    "one-off server": "2",
    "start-first": "3",
    "renamed volume": "15",
    "second replica": "17",
    "renamed service": "26",
    "renamed after its removal": "99",
    "endless rebalancing": "101",
    "volume renamed while its removed service stops": "5139",
    "constraint away from a bind mount": "5593",
    "--home before the first writes are reported": "961470348",
    "held update that changes the volume": "961471320",
}


@pytest.mark.parametrize("seed", SEEDS.values(), ids=SEEDS)
def test_mistakes_lose_no_write(seed):
    assert run_world(seed, CarelessStory(storages=[Storage.NAMED])).violations == []


@pytest.mark.parametrize("seed", ["2081", "2090", "2109"])
def test_mistakes_lose_no_write_in_a_bind_mount(seed):
    assert run_world(seed, CarelessStory(storages=[Storage.BIND])).violations == []
