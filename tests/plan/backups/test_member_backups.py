"""Tests that the members of a service have one backup policy and one history, whichever member is read."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.backups.job_lists import build_jobs_by_node
from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.policy import Retention
from swarm.model.backups.repositories import Backup
from swarm.model.changes import Update
from swarm.model.states import Availability, NodeState
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.backups.health import assess_all_backups
from swarm.plan.backups.problems import BackupProblemKind
from swarm.plan.backups.writers import build_origin_tags, record_origin
from swarm.plan.conditions.backups import assess_slot_backups, assess_unprotected_volumes
from swarm.plan.requests.backup_policies import set_backup_policy
from swarm.plan.requests.backup_status import add_volume_backup_statuses
from swarm.plan.requests.backup_views import list_volume_backups
from swarm.plan.requests.volume_directories import promote_directory
from swarm.plan.requests.volumes import find_local_volume_view
from swarm.wire.messages.backups import SetBackupPolicy
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.backups.member_world import MEMBERS, NAMES, MemberWorld, make_members
from tests.plan.backups.planner_world import DAY_S
from tests.plan.backups.world import TARGET

BACK_UP = OperationKind.BACK_UP_VOLUMES


def list_notes(world, name="data-1"):
    return [it.note for it in list_volume_backups(world.store, name, None)]


def list_missed_backups(world):
    problems = [problem for it in assess_all_backups(world.store, world.now) for problem in it.problems]
    return [it.text for it in problems if it.kind in (BackupProblemKind.FAILED, BackupProblemKind.OVERDUE)]


def change_policy(world, name, target=None, keep=None):
    world.apply(set_backup_policy(world.store, SetBackupPolicy(name, target, keep=keep), world.now))


def start_empty(world, name, node):
    world.apply(promote_directory(world.store, world.volume(name), PromoteDirectory(name, node, True), world.ids))
    world.pass_time(60)


def test_schedule_makes_one_backup_that_every_member_lists():
    world = MemberWorld(make_members("data", "wal"), schedule="0 3 * * *")
    assert world.work_for(DAY_S).count(BACK_UP) == 1
    (group,) = list_backup_groups(world.store)
    assert group.names == ("data-1", "wal-1") and len(group.covered_names) == 6
    for name in group.covered_names:
        assert list_notes(world, name) == ["from data-1, wal-1"]
        (status,) = add_volume_backup_statuses(
            world.store, find_local_volume_view(world.store, name), world.now
        ).backups
        assert status.latest is not None


def test_backups_go_on_from_another_member_and_stay_there():
    world = MemberWorld(keep=Retention(last=2))
    assert world.back_up("data-3").node_id == "w1"
    world.lose("w1")
    running = world.request_backup()
    (job,) = build_jobs_by_node(world.store)["w2"].jobs
    assert (job.volumes, job.generations) == (("data-2",), (world.volume("data-2").homes[0].generation,))
    world.drain()
    world.revive("w1")
    assert world.back_up().repository == running.repository
    assert list_notes(world) == ["from data-2", "from data-2"]  # the backup from data-1 has expired
    assert [*build_jobs_by_node(world.store)] == ["w2"]  # only that node keeps a snapshot


def test_unready_member_is_never_the_source():
    world = MemberWorld()
    world.set_unready(1)
    assert world.back_up().member_volumes == ("data-2",)
    world.set_unready(2)
    world.set_unready(3)
    assert world.back_up().error.startswith("no member of service db is ready")


def test_member_whose_node_has_just_returned_is_passed_over_because_its_status_may_be_stale():
    world = MemberWorld()
    world.pass_time(60)
    world.silent.add("w1")
    world.set_node("w1", state=NodeState.DISCONNECTED)
    world.set_node("w1", state=NodeState.READY)
    assert world.request_backup().node_id == "w2"


def test_failed_backup_passes_the_turn_to_another_member():
    world = MemberWorld()
    world.fail(world.request_backup().id, "restic is not installed")
    world.drain()
    assert world.back_up().node_id == "w2"


def test_member_on_a_drained_node_does_not_hold_up_backups():
    world = MemberWorld()
    world.set_node("w1", availability=Availability.DRAIN)
    world.pass_time(60)
    assert world.back_up().phase is OperationPhase.DONE


def test_member_that_starts_empty_beside_ready_ones_continues_the_history():
    world = MemberWorld(keep=Retention(last=1))
    world.back_up()
    start_empty(world, "data-1", "w1")
    world.back_up()
    assert list_notes(world) == ["from data-1"]


def test_member_that_replaces_a_removed_one_continues_the_history():
    world = MemberWorld(keep=Retention(last=1))
    world.back_up()
    world.lose("w1")
    world.remove_node("w1")
    world.add_node("w4")
    world.back_up()
    assert world.homes("data-1") == ["w4"] and list_notes(world) == ["from data-1"]


def test_members_that_all_start_over_do_not_displace_the_earlier_backups():
    world = MemberWorld(keep=Retention(last=1))
    world.back_up()
    world.scale(0, "db")
    world.pass_time(60)
    for name in NAMES:
        start_empty(world, name, f"w{name[-1]}")
    world.scale(3, "db")
    world.back_up()
    world.back_up()
    assert list_notes(world) == ["from data-1", "earlier data, from data-1"]


def test_members_that_start_over_one_by_one_do_not_displace_the_earlier_backups():
    world = MemberWorld(keep=Retention(last=1))
    world.back_up()
    for slot, name in enumerate(NAMES, 1):
        start_empty(world, name, f"w{slot}")
        world.set_unready(slot)
    world.scale(0, "db")
    world.pass_time(60)
    world.scale(3, "db")
    world.back_up()
    world.back_up()
    assert list_notes(world) == ["from data-1", "earlier data, from data-1"]


@pytest.mark.parametrize("stems", [["data"], ["data", "wal"]])
@pytest.mark.parametrize("successor", [MEMBERS, None])
def test_first_volume_may_be_stale_and_is_not_backed_up_while_the_service_is_removed(stems, successor):
    world = MemberWorld(make_members(*stems), schedule="0 3 * * *", keep=Retention(last=1))
    world.set_unready(1)
    saved = world.back_up().snapshot
    world.remove("db")
    world.work_for(2 * DAY_S)
    assert "may be outdated" in world.back_up().error
    assert [it.backup.snapshot for it in list_volume_backups(world.store, "data-1", None)] == [saved]
    assert len(list_notes(world, "data-2")) == 1
    assert list_missed_backups(world) == []
    world.work_for(DAY_S)
    world.create(make_members(*stems, members=successor))
    world.work_for(3600)
    assert list_volume_backups(world.store, "data-1", None)[0].backup.at > world.now - 3700


def test_failure_of_the_members_backup_is_not_reported_after_the_service_was_removed():
    world = MemberWorld()
    world.back_up()
    world.scale(0, "db")
    assert "no member" in world.back_up().error
    world.remove("db")
    assert list_missed_backups(world) == []


def test_backups_go_on_and_none_expires_while_the_first_volume_is_removed():
    world = MemberWorld(schedule="0 3 * * *", keep=Retention(last=1))
    world.back_up()
    world.commit(Update(evolve(world.volume("data-1"), homes=(), backup=None, is_unlisted=True, removed_id="x")))
    world.lose("w1")
    assert world.work_for(2 * DAY_S).count(BACK_UP) == 2
    assert len(list_notes(world, "data-2")) == 3


def test_policy_of_one_member_is_that_of_all():
    world = MemberWorld()
    change_policy(world, "data-2", keep=Retention(last=3))
    assert {world.volume(name).backup.keep for name in NAMES} == {Retention(last=3)}
    change_policy(world, "data-3", "")
    assert list_backup_groups(world.store) == []
    (problem,) = assess_unprotected_volumes(world.store, world.store.cluster, world.now)
    assert problem.remedy == f"swarm volume update data-1 --backup {TARGET}"


def test_policy_on_one_slot_covers_the_members_without_advice_for_the_others():
    world = MemberWorld()
    for name in ("data-1", "data-3"):
        world.commit(Update(evolve(world.volume(name), backup=None)))
    assert world.back_up("data-3").phase is OperationPhase.DONE
    assert not [*assess_slot_backups(world.store, world.service("db"), world.now)]
    assert not [*assess_unprotected_volumes(world.store, world.store.cluster, world.now)]
    assert [it.name for it in assess_all_backups(world.store, world.now) if it.volumes] == ["data-2"]


def test_backups_of_separate_slots_stay_when_they_become_members_and_back():
    world = MemberWorld(make_members(members=None), keep=Retention(last=1))
    old = [world.back_up(name).snapshot for name in NAMES]
    world.declare(make_members())
    world.lose("w1")
    new = world.back_up("data-3").snapshot
    assert [it.backup.snapshot for it in list_volume_backups(world.store, "data-2", None)] == [new, old[2], old[1]]
    world.declare(make_members(members=None))
    world.revive("w1")
    assert [[it.backup.snapshot for it in list_volume_backups(world.store, name, None)] for name in NAMES] == [
        [new],
        [old[1]],
        [old[2]],
    ]
    world.request("data-1")
    (job,) = build_jobs_by_node(world.store)["w1"].jobs
    assert (job.volumes, job.destinations) == (("data-2",), ("data-1",))


@pytest.mark.parametrize(("tag", "names"), [(None, ("data-2",)), ("../data-2", ()), ("data-2 data-3", ())])
def test_sync_learns_the_member_from_the_tags_and_accepts_no_other_path(tag, names):
    world = MemberWorld()
    world.lose("w1")
    operation = world.back_up()
    tags = build_origin_tags(world.store, operation) | ({} if tag is None else {"member": tag})
    target, repository = world.store.backups.get_target(TARGET), world.repository("data-1")
    found = record_origin(world.store, target, repository, Backup(repository.id, "bbbbbbbb", world.now), tags)
    assert found.member_volumes == names
