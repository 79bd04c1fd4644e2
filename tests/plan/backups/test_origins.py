"""Tests that a backup displaces only backups of the same data by the same writer, and which backup counts as the newest."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.backups.operations import OperationKind
from swarm.model.backups.policy import Retention
from swarm.model.backups.repositories import Backup
from swarm.model.changes import Update
from swarm.model.errors import SwarmError
from swarm.model.ids import NEVER
from swarm.plan.backups.choice import DOUBT_WINDOW_S, find_rival_cluster_backup
from swarm.plan.backups.differences import SyncResult, apply_differences
from swarm.plan.backups.retention import INHERIT_AFTER_S, list_expired_backups
from swarm.plan.backups.schedule import find_latest_valid_backup
from swarm.plan.backups.writers import renew_writer
from swarm.plan.requests.backup_removals import forget_backups
from swarm.plan.requests.backup_targets import refuse_foreign_location, refuse_live_twin
from swarm.plan.requests.volume_directories import promote_directory
from swarm.plan.requests.volume_restores import build_restore_view, select_backup, start_restore
from swarm.plan.requests.volumes import remove_volumes
from swarm.plan.volumes.lineage import get_lineage
from swarm.plan.volumes.swap import build_swap_transaction
from swarm.ports.backups.restic import ResticSnapshot
from swarm.wire.messages.backups import StartTargetOperations
from swarm.wire.messages.volume_restores import RestoreVolume
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.backups.world import BackupWorld


def make_world():
    world = BackupWorld()
    world.start_on("w1")
    world.add_target()
    world.set_policy()
    return world


def back_up(world, snapshot, **fields):
    """Add a backup of the volume's current data."""
    world.pass_time(1)
    return world.add_backup(
        snapshot, world.now, **{"writer": "c", "lineages": (get_lineage(world.volume()),), **fields}
    )


def list_expired(world, after_s=0.0):
    expired = list_expired_backups(world.store, world.repository().id, [Retention(last=1)], world.now + after_s)
    return [backup.snapshot for backup in expired]


def import_data(world, lineages=None):
    world.commit(*build_swap_transaction(world.store, ["data"], "w1", world.ids.new(), world.now, world.ids, lineages))
    world.pass_time(30)


def promote(world, directory, **fields):
    world.apply(
        promote_directory(world.store, world.volume(), PromoteDirectory("data", directory, **fields), world.ids)
    )
    world.pass_time(30)


def start_empty(world):
    promote(world, "w1", is_empty=True)


def recreate(world):
    world.remove("db")
    world.pass_time(30)
    world.apply(remove_volumes(world.store, ["data"], now=world.now)[1])
    world.start_on("w1")
    start_empty(world)  # the task waits for this choice, because the name has backups


def recover(world):
    world.pass_time(1)
    world.commit(Update(renew_writer(world.store.cluster, "new", world.now)))


@pytest.mark.parametrize("replace", [import_data, start_empty, recreate])
@pytest.mark.parametrize("tags", [{}, {"writer": "", "lineages": ()}], ids=["tagged", "earlier-release"])
def test_backups_of_replaced_data_are_neither_displaced_nor_the_latest(replace, tags):
    world = make_world()
    back_up(world, "a", **tags)
    back_up(world, "b", **tags)
    assert list_expired(world) == ["a"]
    replace(world)
    assert find_latest_valid_backup(world.store, world.repository().id, world.now) is None
    back_up(world, "c")
    back_up(world, "d")
    assert list_expired(world) == ["c"]


@pytest.mark.parametrize("is_tagged", [True, False])
def test_restore_returns_to_the_lineage_of_its_backup(is_tagged):
    world = make_world()
    original = get_lineage(world.volume())
    back_up(world, "a", lineages=(original,) * is_tagged)
    start_empty(world)
    back_up(world, "b")
    import_data(world, {"data": original * is_tagged})
    assert get_lineage(world.volume()) == original
    assert select_backup(world.store, "data", None, "", world.now).backup.snapshot == "a"
    back_up(world, "c")
    assert list_expired(world) == ["a"]


def test_move_keeps_the_lineage_and_promoting_the_replaced_directory_returns_to_its_own():
    world = make_world()
    original, token = get_lineage(world.volume()), world.volume().homes[0].generation.token
    import_data(world)
    imported = get_lineage(world.volume())
    world.move("w2")
    assert get_lineage(world.volume()) == imported != original
    (replaced,) = [it for it in world.volume().directories if it.token == token]
    promote(world, f"{replaced.node_id}:{replaced.location}")
    assert get_lineage(world.volume()) == original


@given(st.lists(st.sampled_from(["own", "foreign", "damaged", "other-lineage", "predecessor"]), min_size=1, max_size=8))
def test_only_a_newer_good_backup_of_the_same_data_and_writer_displaces_a_backup(kinds):
    world = BackupWorld("w1")
    world.start_on("w1")
    recover(world)
    fields = {
        "foreign": {"is_foreign": True},
        "damaged": {"is_damaged": True},
        "other-lineage": {"lineages": ("other",)},
        "predecessor": {"writer": "c"},
    }
    for number, kind in enumerate(kinds):
        back_up(world, str(number), **{"writer": "new", **fields.get(kind, {})})
    own = [str(number) for number, kind in enumerate(kinds) if kind == "own"]
    assert sorted(list_expired(world)) == own[:-1]


def test_backups_of_the_predecessor_expire_once_it_has_been_silent_for_long():
    world = make_world()
    back_up(world, "a", writer="", lineages=())
    back_up(world, "b")
    recover(world)
    back_up(world, "c", writer="new")
    assert list_expired(world) == [] and list_expired(world, INHERIT_AFTER_S) == ["b", "a"]


@pytest.mark.parametrize(
    ("tags", "age_s", "is_first_look", "is_foreign", "is_reported"),
    [
        ({"writer": "new", "upload": "known"}, 0, False, False, False),
        ({"writer": "new", "upload": "clone"}, 0, False, True, True),
        ({"writer": "c"}, 100, False, False, False),
        ({"writer": "c"}, 0, True, False, False),
        ({"writer": "c"}, 0, False, True, True),
        ({"cluster": "c"}, 0, False, True, True),
        ({}, 0, False, True, False),
        ({}, 100, False, False, False),
        ({"writer": "twin"}, 100, True, True, False),
        ({"writer": "twin"}, 0, True, True, True),
    ],
    ids=[
        "interrupted-upload", "clone", "predecessor", "predecessor-with-fast-clock", "old-server", "old-release-state",
        "old-release-volume", "old-release-predecessor", "earlier-twin", "live-twin",
    ],
)  # fmt: skip
def test_recovered_cluster_tells_its_predecessor_from_another_writer(
    tags, age_s, is_first_look, is_foreign, is_reported
):
    world = make_world()
    back_up(world, "a")
    world.pass_time(200)
    recover(world)
    world.pass_time(10)
    repository = evolve(world.repository(), uploads=("known",), compared_at=NEVER if is_first_look else world.now)
    found = SyncResult([Backup(repository.id, "b", world.now - age_s)], tags={"b": tags})
    world.commit(*apply_differences(world.store, repository, found, world.now)[1])
    assert world.store.backups.find_latest_backup(repository.id).is_foreign == is_foreign
    assert (world.store.backups.get_target("offsite").other_writer is not None) == is_reported


@pytest.mark.parametrize(
    ("fields", "count"),
    [({}, 1), ({"forgetting": ("a",)}, 0), ({"compared_at": NEVER}, 0)],
    ids=["lost", "own", "recovered"],
)
def test_missing_snapshot_is_reported_unless_the_cluster_or_its_predecessor_has_forgotten_it(fields, count):
    world = make_world()
    back_up(world, "a")
    repository = evolve(world.repository(), **{"compared_at": world.now, **fields})
    vanished = apply_differences(world.store, repository, SyncResult(missing=["a"]), world.now)[0].vanished
    assert (0 if vanished is None else vanished.count) == count


def request_restore(world, **fields):
    id = world.ids.new()
    world.commit(*start_restore(world.store, RestoreVolume("data", **fields), None, "alice", id, world.now))
    return build_restore_view(world.store, world.operation(id))


def test_restore_does_not_silently_choose_the_data_that_has_started_over():
    world = make_world()
    back_up(world, "old", size_bytes=40, writer="lost", lineages=("rows",), is_foreign=True)
    back_up(world, "empty", size_bytes=39)
    with pytest.raises(SwarmError, match="has started over") as refusal:
        request_restore(world)
    assert "--backup old" in refusal.value.details["hint"]
    assert request_restore(world, snapshot="old", new_name="copy-a").operation.snapshot == "old"
    back_up(world, "grown", size_bytes=41)
    view = request_restore(world, new_name="copy-b")
    assert view.operation.snapshot == "grown" and "--backup old" in view.notice
    world.rehearsal.now += DOUBT_WINDOW_S
    back_up(world, "settled", size_bytes=1)
    assert request_restore(world, new_name="copy-c").notice == ""


def test_restore_passes_over_the_newer_backup_of_a_twin():
    world = make_world()
    back_up(world, "own")
    back_up(world, "stale", writer="twin", is_foreign=True)
    view = request_restore(world)
    assert view.operation.snapshot == "own" and "--backup stale" in view.notice
    assert select_backup(world.store, "data", world.now, "", world.now).backup.snapshot == "own"


def test_restore_into_a_new_volume_only_warns_about_data_that_has_started_over():
    world = make_world()
    back_up(world, "old", size_bytes=40)
    import_data(world)
    back_up(world, "small", size_bytes=39)
    view = request_restore(world, new_name="copy")
    assert view.operation.snapshot == "small" and "--backup old" in view.notice


@pytest.mark.parametrize("flaw", ["is_damaged", "is_foreign"])
def test_restore_to_a_time_names_the_backup_that_it_passes_over(flaw):
    world = make_world()
    first, _, flawed = back_up(world, "first"), back_up(world, "good"), back_up(world, "flawed", **{flaw: True})
    back_up(world, "newest")
    view = request_restore(world, at=flawed.at, new_name="copy-a")
    assert view.operation.snapshot == "good" and "flawed" in view.notice
    assert request_restore(world, at=first.at, new_name="copy-b").notice == ""


@pytest.mark.parametrize("flaw", ["is_damaged", "is_foreign"])
def test_restore_names_the_newer_backup_that_it_passes_over_in_another_target(flaw):
    world = make_world()
    world.add_target("production")
    back_up(world, "own")
    back_up(world, "flawed", target="production", **{flaw: True})
    view = request_restore(world)
    assert view.operation.snapshot == "own" and "flawed" in view.notice


def test_restore_after_removal_of_a_volume_from_before_the_upgrade_is_in_no_doubt():
    world = make_world()
    back_up(world, "untagged", size_bytes=40, writer="", lineages=())
    back_up(world, "tagged", size_bytes=39)
    world.remove("db")
    world.pass_time(30)
    world.apply(remove_volumes(world.store, ["data"], now=world.now)[1])
    world.pass_time(30)
    view = request_restore(world)
    assert (view.operation.snapshot, view.notice) == ("tagged", "")


def test_other_data_is_forgotten_only_beside_a_backup_of_the_current_data():
    def select(**fields):
        request = StartTargetOperations("offsite", OperationKind.FORGET, **fields)
        return [it.expired_snapshots for it in forget_backups(world.store, request, "alice", world.now, world.ids)[0]]

    world = make_world()
    back_up(world, "old", lineages=("rows",))
    assert select(selects_other_data=True) == [] and select(snapshots=("old",)) == [("old",)]
    back_up(world, "new")
    assert select(selects_other_data=True) == [("old",)] and select(selects_damaged=True) == []
    with pytest.raises(SwarmError, match="has no backup"):
        select(snapshots=("typo",))


def make_snapshots(history):
    """Return the snapshots of a `cluster` repository, newest first. Each word is `CLUSTER[:WRITER[:SOLE_SINCE]]`, a day apart."""
    snapshots = []
    for day, word in enumerate(history.split(), 1):
        tags = dict(zip(("cluster", "writer", "sole-since"), word.split(":"), strict=False))
        snapshots.insert(0, ResticSnapshot(str(day), day * 86400.0, tags))
    return snapshots


@pytest.mark.parametrize(
    ("history", "rival"),
    [
        ("a a a:a", None),  # an upgrade
        ("a a a:new a:new", None),  # a recovery
        ("a a:twin a", "2"),  # a twin, or the old server after a real recovery
        ("a a:twin a a:twin", "3"),
        ("a a:twin a:a:200000", None),  # the operator has taken the target back
        ("a a b:b:200000", "2"),  # a reinstallation
        ("a b a:new", None),  # the operator has recovered the cluster from before it
        ("a" + " b" * 31, None),
    ],
)
def test_recovery_is_in_doubt_only_if_two_clusters_may_be_the_real_one(history, rival):
    snapshots = make_snapshots(history)
    found = find_rival_cluster_backup(snapshots[0], snapshots)
    assert (found and found.id) == rival


def test_rehearsal_may_start_writing_only_if_the_original_has_not_written_since():
    world = make_world()
    recover(world)
    target = world.store.backups.get_target("offsite")
    refuse_live_twin(world.store, target, [ResticSnapshot("1", world.now - 1, {"cluster": "c"})])
    with pytest.raises(SwarmError, match="another copy of this cluster") as refusal:
        refuse_live_twin(world.store, target, [ResticSnapshot("2", world.now + 1, {"cluster": "c"})])
    assert "--read-write --force" in refusal.value.details["hint"]


def test_refusal_of_another_clusters_location_names_the_recovery():
    with pytest.raises(SwarmError) as refusal:
        refuse_foreign_location(make_world().store.backups.get_target("offsite"), "c", [{"cluster": "lost"}])
    assert "`swarm recover s3:" in refusal.value.details["hint"]
