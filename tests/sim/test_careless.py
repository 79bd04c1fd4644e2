"""Replays the careless operator's stories that have found a fault, and ships each kind of bad release."""

import pytest

from swarm.testing.world import run_world
from tests.careless.simulated import CarelessStory, MovesStory
from tests.careless.simulated_backups import BackupsStory
from tests.careless.simulated_site import ReleasesStory
from tests.careless.site_file import Behavior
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


@pytest.mark.parametrize("seed", ["549278481", "509860191"], ids=["update", "after a removal"])
def test_new_path_with_more_replicas_forks_no_database(seed):
    assert run_world(seed, CarelessStory()).violations == []


def test_drain_leaves_a_server_that_is_creating_its_database():
    assert run_world("549278588", CarelessStory()).violations == []


PATH_SEEDS = {"removed and deployed again": "12", "volume removed": "49", "declared by name, then a path again": "19"}


@pytest.mark.parametrize("seed", PATH_SEEDS.values(), ids=PATH_SEEDS)
def test_mistakes_lose_no_write_in_a_relative_path(seed):
    assert run_world(seed, CarelessStory(storages=[Storage.PATH])).violations == []


MOVE_SEEDS = {
    "PGDATA": "92",
    "--datadir": "81",
    "path of a SQLite file": "173",
    "image of PostgreSQL": "113",
    "image of MariaDB": "79",
    "image of a SQLite application": "36",
    "SQLite on a node that is cut off": "250",
    "SQLite on a drained node": "73",
    "second checkout": "372",
    "setting for a bound path": "42",
    "hint for a bound path": "169",
    "node cut off before it stops the new image": "91",
    "image that moves the data, in the deploy that copies its path": "784841208",
    "mount point above a SQLite file": "206854723",
}


@pytest.mark.parametrize("seed", MOVE_SEEDS.values(), ids=MOVE_SEEDS)
def test_moves_lose_no_write(seed):
    assert run_world(seed, MovesStory()).violations == []


RELEASE_SEEDS = {"listens but never responds": "7", "scaled down while the new tasks start": "16"}


@pytest.mark.parametrize("seed", RELEASE_SEEDS.values(), ids=RELEASE_SEEDS)
def test_mistakes_lose_no_request(seed):
    assert run_world(seed, ReleasesStory()).violations == []


def test_releases_of_every_kind_in_a_row_lose_no_request():
    result = run_world("1", ReleasesStory(releases=16))
    assert result.violations == []
    assert set(result.faults) == set(Behavior)


BACKUP_STEPS = {
    "twin": ("1", "twin"),
    "reinstall": ("3", "reinstall"),
    "restore from before a reinstallation": ("509860034",),
    "backup after a lost pack": ("1", "damage"),
    "lost snapshot soon after a backup has expired": ("549278445", "shorten", "damage"),
    "recovery with a job's unused volume": ("1", "add-job", "recover"),
    "rehearsal with a changed password": ("1", "change-password", "rehearse"),
}


@pytest.mark.parametrize("case", BACKUP_STEPS.values(), ids=BACKUP_STEPS)
def test_healthy_backups_restore(case):
    seed, *steps = case
    assert run_world(seed, BackupsStory(steps=steps)).violations == []
