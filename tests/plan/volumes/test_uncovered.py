"""Tests that no operation on a volume silently leaves out data that its tasks depend on."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.actors.control.streams.file_comparisons import wait_for_file_comparisons
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.repositories import BackupRepository
from swarm.model.changes import Create, Update
from swarm.model.errors import SwarmError
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Mount
from swarm.model.states import Availability
from swarm.model.volumes.archives import ArchiveAction, VolumeArchiveSpec
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.backups.sources import Blocked, check_readiness
from swarm.plan.conditions.task_volumes import assess_misplaced_data
from swarm.plan.progress.progress import compute_service_progress
from swarm.plan.requests.volume_archives import choose_archive_node
from swarm.plan.slices import run_to_completion
from swarm.plan.volumes.replication import find_replication_error
from swarm.plan.volumes.uncovered import is_comparing_files
from tests.plan.volumes.tie_world import DATABASE, EMPTY, FILES, MOUNTS, SQLITE, TARGET, TieWorld, make_spec

IMAGE, ANONYMOUS, BIND = DataMountKind.IMAGE, DataMountKind.ANONYMOUS, DataMountKind.BIND
AROUND, BESIDE = "/data", "/uploads"
GIVEN_UP = ContainerSpec("1", mounts=(Mount(AROUND, "data"), Mount(TARGET, options=(ANYWHERE_VOLUME_OPTION,))))


def make_world(kind=IMAGE, content=DATABASE, target=AROUND, volume_content=EMPTY):
    spec = make_spec(Mount(target, "data"), *MOUNTS[kind])
    world = TieWorld(kind, content, spec, parent_volume="data" if target == AROUND else "")
    world.commit(Create(DataMount("w1", DataMountKind.NAMED, "data", "db", 1, target, volume_content)))
    return world


def is_refused(function, *arguments):
    try:
        function(*arguments)
    except SwarmError as error:
        assert TARGET in error.text
        return True
    return False


@pytest.mark.parametrize(
    ("layout", "outcomes"),
    [
        ((IMAGE, DATABASE, AROUND, EMPTY), "stays no-backup warns"),
        ((IMAGE, DATABASE, AROUND, FILES), "stays no-backup warns"),
        ((IMAGE, FILES, AROUND, EMPTY), "stays no-backup warns"),
        ((IMAGE, None, AROUND, EMPTY), "no-backup warns"),
        ((IMAGE, EMPTY, AROUND, FILES), "warns"),
        ((IMAGE, DATABASE, BESIDE, EMPTY), "stays no-backup warns"),
        ((IMAGE, DATABASE, BESIDE, FILES), "stays warns"),
        ((ANONYMOUS, FILES, AROUND, FILES), "stays"),
        ((BIND, DATABASE, BESIDE, EMPTY), "stays"),
        ((IMAGE, FILES, BESIDE, EMPTY), ""),
        ((IMAGE, SQLITE, BESIDE, FILES), "stays warns"),
        ((ANONYMOUS, SQLITE, AROUND, FILES), "stays"),
        ((BIND, SQLITE, BESIDE, EMPTY), "stays"),
    ],
)
def test_operations_agree_on_what_a_volume_lacks(layout, outcomes):
    world, repository = make_world(*layout), BackupRepository("offsite", "volumes/data", ("data",))
    store, service = world.store, world.service("db")
    readiness = check_readiness(store, repository, BackupOperation("1", OperationKind.BACK_UP_VOLUMES, repository.id))
    refuses_export = is_refused(choose_archive_node, store, "data", VolumeArchiveSpec(ArchiveAction.EXPORT))
    assert isinstance(readiness, Blocked) == refuses_export == ("no-backup" in outcomes)
    notes = run_to_completion(compute_service_progress(store, service.id, world.now)).notes
    assert len(notes) == len([*assess_misplaced_data(store, service, world.now)]) == outcomes.count("warns")
    assert is_refused(world.move, "w2") == ("stays" in outcomes)
    world.change_node(availability=Availability.DRAIN)
    assert world.where() == world.homes() == ["w1" if "stays" in outcomes else "w2"]


def test_move_is_aborted_if_the_data_is_reported_late():
    world = make_world(content=None, target=BESIDE)
    world.held.add("copying")
    world.move("w2")
    world.commit(Create(DataMount("w1", IMAGE, "f00d", "db", 1, TARGET, DATABASE)))
    world.held.clear()
    world.pass_time(30)
    assert world.where() == world.homes() == ["w1"] and TARGET in world.volume().move_failure.error


def test_failover_waits_until_the_missing_data_is_given_up():
    world = make_world()
    world.replicate()
    assert TARGET in find_replication_error(world.store, world.volume())
    world.fence("w1")
    assert world.homes() == ["w1"] and world.where() == []
    world.update(runtime=GIVEN_UP)
    assert world.where() == world.homes() == ["w2"]


def test_drain_continues_once_the_data_is_given_up():
    world = make_world()
    world.change_node(availability=Availability.DRAIN)
    world.update(runtime=GIVEN_UP)
    assert world.where() == world.homes() == ["w2"]


@pytest.mark.parametrize(("revision", "is_warned"), [(1, True), (0, False)])
def test_deploy_warns_about_an_outdated_file_only_for_the_revision_that_found_it(revision, is_warned):
    world = make_world(IMAGE, FILES, BESIDE)
    (record,) = world.store.data_mounts.list_for_source("data")
    service = world.store.get_service_by_name("db")
    found = evolve(record, service_id=service.id, outdated_file="/uploads/logo.png", outdated_revision=revision)
    world.commit(Update(found))
    notes = run_to_completion(compute_service_progress(world.store, service.id, world.now)).notes
    assert ["'/uploads/logo.png', because volume data hides them" in note for note in notes] == [True] * is_warned


@pytest.mark.parametrize("ends", [True, False])
async def test_waiting_client_outlasts_a_comparison_within_a_limit(autojump_clock, ends):
    world = make_world(IMAGE, FILES, BESIDE)
    services = [world.store.get_service_by_name("db")]

    def report(**changes):
        (record,) = world.store.data_mounts.list_for_source("data")
        world.commit(Update(evolve(record, outdated_revision=1, **changes)))

    async def end_comparison():
        await trio.sleep(3)
        report(is_comparing=not ends)

    assert not await wait_for_file_comparisons(world.store, services)
    report(is_comparing=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(end_comparison)
        assert await wait_for_file_comparisons(world.store, services)
        assert is_comparing_files(world.store, services[0]) != ends
