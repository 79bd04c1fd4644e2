"""Tests what the `backups` planner queues, where and in which order it starts operations, and how they end."""

from __future__ import annotations

from itertools import pairwise

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.policy import KEEP_ALL, Retention
from swarm.model.backups.recovery import VolumeRecovery
from swarm.model.changes import Delete, Kind, RefusalCode, Update
from swarm.model.features import Feature
from swarm.model.objects import ManagerStatus
from swarm.model.specs import Mount
from swarm.model.states import NodeState
from swarm.plan.backups import repository_step
from swarm.plan.backups.operations import LOCK_EXPIRY_S, fail_operation, list_unfinished_operations
from swarm.plan.backups.planner import BackupsPlanner
from swarm.plan.backups.sources import WAIT_MAX_S
from swarm.plan.slices import run_to_completion
from swarm.plan.volumes.replication import abort_replication_round, apply_round_report
from swarm.plan.what_if.predict import WhatIfScenario, predict_scenario
from tests.plan.backups.planner_world import DAY_S, HOUR_S, PlannerWorld, make_planner_world
from tests.plan.backups.world import TARGET
from tests.plan.volumes.world import database
from tests.plan.world import CountingIds

VOLUMES, RESTORE, IMAGE, RESTORE_IMAGE, CLUSTER, SYNC, FORGET, PRUNE, CHECK, *_ = OperationKind
QUEUED, RUNNING, DOWNLOADED, _, DONE, FAILED = OperationPhase
NIGHTLY = "0 3 * * *"


def back_up(world, *volumes):
    """Request a backup, let the planner react, and return the operation."""
    id = world.queue(VOLUMES, *volumes)
    world.run()
    return world.operation(id)


def change_description(world, name, **fields):
    node = world.store.node(name)
    world.commit(Update(evolve(node, description=evolve(node.description, **fields))))


def mount_logs(world):
    spec = database()
    runtime = evolve(spec.task.runtime, mounts=(*spec.task.runtime.mounts, Mount("/logs", "logs")))
    world.declare(evolve(spec, task=evolve(spec.task, runtime=runtime)))
    world.pass_time(30)


def test_planner_has_no_keys_without_a_target():
    world, planner = PlannerWorld(), BackupsPlanner()
    memory, keys = planner.start(world.store)
    world.checks.append(lambda _, event: keys.extend(planner.dirty(event, memory)))
    keys = list(keys)
    world.start_on("w1")
    world.move("w2")
    assert keys == []


# --- schedules ---
def test_backups_follow_the_schedule_and_missed_times_are_caught_up_once():
    world = make_planner_world(NIGHTLY, keep=KEEP_ALL)
    assert world.work_for(2 * DAY_S) == [VOLUMES, SYNC, VOLUMES, SYNC]
    assert {it.at % DAY_S for it in world.store.backups.list_backups(world.repository().id)} == {3 * HOUR_S}
    world.rehearsal.now += 5 * DAY_S
    world.new_leader()
    assert world.drain() == [VOLUMES, SYNC]


def test_clock_that_was_a_year_ahead_suspends_nothing():
    world = make_planner_world()
    world.rehearsal.now += 365 * DAY_S
    world.set_policy(schedule=NIGHTLY, keep=Retention(last=1))
    world.change_target(cluster_schedule=NIGHTLY, check_schedule="0 4 * * *", created_at=world.now)
    world.work_for(DAY_S)
    id = back_up(world).id
    world.commit(*fail_operation(world.store, world.operation(id), "lost", world.now, is_interrupted=True))
    world.rehearsal.now -= 365 * DAY_S
    world.new_leader()
    world.drain()
    kinds = world.work_for(2 * DAY_S)
    assert (kinds.count(VOLUMES), kinds.count(CHECK)) == (2, 4) and CLUSTER in kinds
    assert [it.at > world.now for it in world.store.backups.list_backups(world.repository().id)] == [True, False]


def test_schedule_waits_for_the_volumes_first_data():
    world = PlannerWorld()
    world.add_target()
    world.set_policy()
    assert world.work_for(2 * DAY_S) == [] and world.repository() is None
    world.start_on("w1")
    assert world.drain()[0] is VOLUMES


def test_failed_backup_is_retried_with_backoff_but_no_later_than_its_next_time():
    world = make_planner_world("0 * * * *")
    world.work_for(2 * HOUR_S, failing=[VOLUMES])
    times = [it.started_at for it in world.started if it.kind is VOLUMES]
    assert [later - earlier for earlier, later in pairwise(times)] == [300, 600, 1200, 1500]
    assert world.repository().backup_failure.count == 5
    assert VOLUMES in world.work_for(HOUR_S) and world.repository().backup_failure is None


def test_failed_request_is_not_retried_before_the_next_scheduled_time():
    world = make_planner_world(NIGHTLY)
    world.fail(back_up(world).id)
    assert world.work_for(HOUR_S) == [SYNC]


def test_cluster_is_backed_up_at_once_on_schedule_and_after_other_backups():
    world = make_planner_world()
    world.add_target("other", cluster_schedule=NIGHTLY, cluster_keep=KEEP_ALL)
    assert world.drain() == [CLUSTER, SYNC]
    assert world.work_for(DAY_S) == [CLUSTER, SYNC]
    for count in (2, 1):  # also at the start of the first backup
        world.queue(target="other")
        assert world.drain().count(CLUSTER) == count
    world.queue(IMAGE, path="images", target="other", node_id="w2", image=f"app@sha256:{'a' * 64}")
    assert world.drain(failing=[CLUSTER]).count(CLUSTER) == 1
    assert world.work_for(60) == [CLUSTER, SYNC]
    back_up(world)
    assert CLUSTER not in world.drain()


def test_cluster_is_backed_up_as_soon_as_the_first_backup_of_a_group_is_queued():
    world = make_planner_world()
    world.change_target(cluster_schedule=NIGHTLY)
    world.drain()
    back_up(world)
    assert world.find_running(CLUSTER), "a recovery would not know of the repository when the backup ends"
    world.drain()
    back_up(world)
    assert CLUSTER not in [it.kind for it in world.list_running()]


def test_new_member_starts_a_new_repository_and_the_old_one_is_only_checked():
    world = make_planner_world(NIGHTLY, keep=Retention(last=1))
    world.work_for(DAY_S)
    mount_logs(world)
    old = world.repository().id
    world.add_backup("00000001", 1.0)
    world.change_target(check_schedule="0 4 * * *")
    world.started.clear()
    world.work_for(DAY_S)
    assert {it.kind for it in world.started if it.repository == old} == {CHECK, SYNC}
    assert len(world.store.backups.list_backups(old)) == 2
    assert len(world.store.backups.list_backups(world.repository("data", "logs").id)) == 1


# --- the source of a backup ---
def test_holder_uploads_a_replica_that_is_newer_than_the_request():
    world = make_planner_world()
    world.replicate()
    (old,) = world.volume().copies.kept
    operation = back_up(world)
    world.drain()
    (started,) = [it for it in world.started if it.id == operation.id]
    assert (started.node_id, started.replica) == (old.node_id, world.volume().copies.kept[0].moment)
    assert started.replica != old.moment


def hold_round(world):
    """Request a backup of a replicated volume whose nodes do not finish rounds. Return its ID and its round."""
    world.replicate()
    world.held.add("copies")
    return back_up(world).id, world.volume().copies.round


def report_round_error(world, round):
    world.apply(
        apply_round_report(world.store, round.ticket, round.target, world.now, age_s=0, paused_s=0, error="full")
    )


def test_round_that_began_before_the_request_is_not_used():
    world = make_planner_world()
    world.replicate()
    world.held.add("copies")
    world.pass_time(301)
    earlier = world.volume().copies.round.ticket
    id = back_up(world).id
    assert world.operation(id).phase is QUEUED
    world.held.clear()
    world.drain()
    assert world.operation(id).phase is DONE and world.operation(id).replica not in ("", earlier)


def test_backups_to_two_targets_share_a_round():
    world = make_planner_world()
    world.add_target("other")
    world.replicate()
    world.held.add("copies")
    ids = [world.queue(), world.queue(target="other")]
    world.rehearsal.now += 1
    world.run()
    world.held.clear()
    world.drain()
    assert len({world.operation(id).replica for id in ids}) == 1 and world.operation(ids[1]).phase is DONE


def test_abandoned_round_fails_the_backup():
    world = make_planner_world()
    id, round = hold_round(world)
    world.apply(abort_replication_round(world.store, round.ticket, round.target, "data changes too fast", world.now))
    world.run()
    assert world.operation(id).error == "data changes too fast"


def test_failing_round_fails_the_backup_and_the_next_one_uses_the_primary():
    world = make_planner_world()
    id, round = hold_round(world)
    report_round_error(world, round)
    world.work_for(119)
    assert world.operation(id).phase is QUEUED
    world.work_for(1)
    assert world.operation(id).error.endswith(f"cannot be copied to {round.target}: full")
    assert back_up(world).node_id == "w1"


def test_round_that_never_finishes_fails_the_backup_and_defers_checks_until_then():
    world = make_planner_world()
    world.add_backup("00000001", 1.0)
    id, _ = hold_round(world)
    world.queue(CHECK)
    assert world.work_for(WAIT_MAX_S - 1) == []
    assert CHECK in world.work_for(1)
    assert world.operation(id).error.startswith("timed out after 6 hours: the latest changes are being copied")


def test_primary_takes_over_if_the_holder_is_lost_during_the_round():
    world = make_planner_world()
    id, round = hold_round(world)
    world.set_node(round.target, state=NodeState.DOWN)
    world.drain()
    assert (world.operation(id).phase, world.operation(id).node_id, world.operation(id).replica) == (DONE, "w1", "")


def test_holder_of_an_earlier_release_is_not_used():
    world = make_planner_world()
    world.replicate()
    change_description(world, world.volume().copies.kept[0].node_id, version=Feature.BACKUPS - 1)
    assert back_up(world).node_id == "w1"


def test_full_copy_to_a_second_holder_does_not_delay_the_backup():
    world = make_planner_world()
    world.replicate()
    world.held.add("copies")
    world.replicate(count=2)
    assert back_up(world).node_id == "w1"


def test_pending_promotion_delays_the_backup_until_its_node_is_down():
    world = make_planner_world()
    world.held.add("promotions")
    world.move("w2")
    id = back_up(world).id
    assert world.operation(id).phase is QUEUED
    world.set_node("w2", state=NodeState.DOWN)
    world.run()
    assert world.operation(id).error == "node w2 is down"


def test_move_delays_the_backup():
    world = make_planner_world()
    world.held.add("last")
    world.move("w2")
    id = back_up(world).id
    world.drain()
    assert world.operation(id).phase is QUEUED
    world.held.clear()
    world.work_for(10)
    assert (world.operation(id).phase, world.operation(id).node_id) == (DONE, "w2")


def test_disconnected_node_delays_the_backup():
    world = make_planner_world()
    world.set_node("w1", state=NodeState.DISCONNECTED)
    id = back_up(world).id
    world.drain()
    assert world.operation(id).phase is QUEUED
    world.set_node("w1", state=NodeState.READY)
    world.run()
    assert world.operation(id).phase is RUNNING


def change_volume(world, **fields):
    world.commit(Update(evolve(world.volume(), **fields)))


@pytest.mark.parametrize(
    ("obstruct", "error"),
    [
        (lambda world: world.set_node("w1", state=NodeState.DOWN), "node w1 is down"),
        (lambda world: world.remove_node("w1"), "has left the cluster"),
        (lambda world: change_description(world, "w1", version=Feature.BACKUPS - 1), "earlier release"),
        (lambda world: change_description(world, "w1", executors=("process",)), "w1 has no Docker Engine"),
        (lambda world: (world.disks["w1"].clear(), world.run()), "volume data is missing on w1"),
        (lambda world: world.split_protected_volume(), "separate data on 2 nodes"),
        (lambda world: change_volume(world, recovery=VolumeRecovery(TARGET)), "has not been recovered yet"),
        (lambda world: world.change_target(is_read_only=True), "backup target offsite is read-only"),
        (lambda world: world.commit(Delete(Kind.BACKUP_TARGET, TARGET)), "backup target offsite was removed"),
    ],
)
def test_backup_that_cannot_run_fails_with_the_reason(obstruct, error):
    world = make_planner_world()
    obstruct(world)
    assert error in back_up(world).error


def test_backup_of_an_unusable_group_fails_with_the_reason():
    world = make_planner_world()
    assert back_up(world, "gone").error == "volume gone was removed"
    world.set_policy("new")
    assert "has no data yet" in back_up(world, "new").error
    world.start_on("w2", database("other", "logs"))
    assert "on different nodes (data on w1, logs on w2)" in back_up(world, "data", "logs").error


# --- order and limits ---
def test_restores_and_requests_go_before_maintenance():
    world = make_planner_world()
    world.add_backup("0000000a", 1.0)
    world.queue(CHECK, requested_by="")
    world.queue(RESTORE, node_id="w2", snapshot="0000000a", requested_by="")
    world.queue()
    assert world.drain()[:3] == [RESTORE, VOLUMES, CHECK]


def test_restore_of_a_backup_that_is_gone_fails():
    world = make_planner_world()
    id = world.queue(RESTORE, node_id="w2", snapshot="0000000a")
    world.run()
    assert "no longer exists" in world.operation(id).error and world.repository().backup_failure is None


def test_jobs_per_node_are_limited_and_requests_have_a_reserve():
    world = make_planner_world()
    for number in range(8):
        world.add_backup("0000000a", 1.0, f"v{number}")
        world.queue(CHECK, f"v{number}", requested_by="" if number < 4 else "alice")
        world.run()
    assert [it.requested_by for it in world.list_running()] == ["", "", "alice", "alice"]
    assert world.drain().count(CHECK) == 8


def test_store_refuses_the_second_of_two_starts_planned_from_one_state():
    world = make_planner_world()
    world.add_backup("0000000a", 1.0)
    world.queue(CHECK, requested_by="")
    (first,) = world.rehearsal.collect_proposals()
    world.queue()
    (second,) = world.rehearsal.collect_proposals()
    results, _ = world.rehearsal.commit([second, first])
    assert results[0] is None and results[1].code is RefusalCode.OUT_OF_DATE


# --- maintenance ---
def list_snapshots(world, **where):
    return [it.snapshot for it in world.store.backups.list_backups(world.repository(**where).id)]


def test_expired_backups_are_forgotten_unless_a_restore_reads_them():
    world = make_planner_world(keep=Retention(last=1))
    for number in (1, 2, 3):
        world.add_backup(f"0000000{number}", float(number))
    restore = world.queue(RESTORE, node_id="w1", snapshot="00000001")
    assert world.drain() == [RESTORE, FORGET]
    assert world.operation(restore).phase is DOWNLOADED and list_snapshots(world) == ["00000003", "00000001"]
    world.finish(restore)
    assert world.drain() == [FORGET] and list_snapshots(world) == ["00000003"]


def test_queued_forget_is_dropped_if_nothing_has_expired_by_its_start():
    world = make_planner_world()
    world.add_backup("00000001", 1.0)
    id = world.queue(FORGET, requested_by="")
    assert world.drain() == [] and world.operation(id) is None


def test_unneeded_image_is_forgotten():
    world = make_planner_world()
    world.add_backup("00000001", 1.0, path="cluster", images=("sha256:b",))
    world.add_backup("00000002", 2.0, path="images", images=("sha256:a",))
    world.add_backup("00000003", 3.0, path="images", images=("sha256:b",))
    assert world.drain() == [FORGET] and list_snapshots(world, path="images") == ["00000003"]


def test_nothing_is_forgotten_until_a_sync_has_succeeded():
    world = make_planner_world(keep=Retention(last=1))
    for _ in range(2):
        back_up(world)
        world.work_for(10, failing=[SYNC])
    assert set(world.work_for(HOUR_S, failing=[SYNC])) == {SYNC}
    assert world.work_for(HOUR_S) == [SYNC, FORGET] and world.repository().maintenance_failure is None


def test_failing_forget_backs_off_until_all_backups_are_kept():
    world = make_planner_world(keep=Retention(last=1))
    world.add_backup("00000001", 1.0)
    world.add_backup("00000002", 2.0)
    assert world.work_for(100, failing=[FORGET]) == [FORGET, SYNC] * 3
    world.pass_time(HOUR_S, until=world.list_running)
    forget = world.find_running(FORGET)
    world.set_policy(schedule="", keep=KEEP_ALL)
    assert world.drain() == [SYNC] and world.operation(forget.id).phase is FAILED
    assert world.repository().maintenance_failure is None and len(list_snapshots(world)) == 2


@pytest.mark.parametrize(
    ("keep", "is_read_only", "expected"),
    [(Retention(last=1), False, [PRUNE, CHECK, SYNC]), (KEEP_ALL, False, [CHECK, SYNC]), (Retention(last=1), True, [])],
)
def test_check_schedule_prunes_and_checks(keep, is_read_only, expected):
    world = make_planner_world(keep=keep)
    world.add_backup("00000001", 1.0)
    world.change_target(check_schedule="H 4 * * H", is_read_only=is_read_only)
    assert world.work_for(7 * DAY_S) == expected


@pytest.mark.parametrize(
    ("needs_sync", "failing", "expected"),
    [(False, [], [FORGET, PRUNE]), (True, [], [SYNC, FORGET, PRUNE]), (False, [FORGET], [FORGET, SYNC, PRUNE])],
)
def test_requested_prune_runs_after_the_expired_backups_are_removed(needs_sync, failing, expected):
    world = make_planner_world(keep=Retention(last=1))
    world.add_backup("00000001", 1.0)
    world.add_backup("00000002", 2.0)
    world.commit(Update(evolve(world.repository(), needs_sync=needs_sync)))
    world.queue(PRUNE)
    assert world.drain(failing) == expected


def test_repository_that_fails_its_check_is_not_pruned():
    world = make_planner_world()
    world.add_backup("00000001", 1.0)
    world.change_target(check_schedule=NIGHTLY)
    assert world.work_for(3 * DAY_S, failing=[CHECK]).count(PRUNE) == 1
    assert world.work_for(DAY_S)[:3] == [CHECK, SYNC, PRUNE] and world.repository().check_failure is None


def test_lost_node_fails_its_job_and_its_lock_is_removed_before_the_next_forget():
    world = make_planner_world(keep=Retention(last=1))
    id = back_up(world).id
    world.add_backup("00000001", 1.0)
    world.add_backup("00000002", 2.0)
    world.set_node("w1", state=NodeState.DOWN)
    assert world.work_for(LOCK_EXPIRY_S - 1) == [SYNC] and world.operation(id).error == "node w1 is down"
    assert world.work_for(1) == [SYNC, FORGET]


# --- cleanup ---
def test_finished_operations_and_unused_repositories_are_deleted_after_an_hour():
    world = make_planner_world()
    id = back_up(world, "gone").id
    world.work_for(HOUR_S - 1)
    assert world.operation(id) and world.repository("gone")
    world.work_for(1)
    assert world.store.backups.dump() == [world.store.backups.get_target(TARGET)]


def test_removed_target_takes_its_catalog_with_it(monkeypatch):
    monkeypatch.setattr(repository_step, "DELETIONS_MAX", 2)
    world = make_planner_world(keep=KEEP_ALL)
    for number in range(5):
        world.add_backup(f"0000000{number}", float(number))
    id = back_up(world).id
    world.commit(Delete(Kind.BACKUP_TARGET, TARGET))
    world.run()
    assert world.operation(id).phase is FAILED and world.repository() is None
    world.new_leader()
    world.pass_time(HOUR_S)
    assert world.store.backups.dump() == []


def test_operation_whose_repository_object_was_deleted_meanwhile_ends():
    world = make_planner_world()
    id = world.queue()
    world.commit(Delete(Kind.BACKUP_REPOSITORY, world.repository().id))
    world.run()
    assert "try again" in world.operation(id).error


def test_backups_do_not_change_a_prediction():
    def predict(has_backups):
        world = make_planner_world("* * * * *" if has_backups else "")
        world.replicate()
        world.commit(Update(evolve(world.store.node("w3"), manager=ManagerStatus(1, "w3:4242"))))
        world.rehearsal.now += 120
        scenario = WhatIfScenario(drained=frozenset(["w1"]))
        dump, version = world.store.dump(), world.store.version
        return run_to_completion(predict_scenario(dump, version, scenario, world.now, CountingIds("x")))

    assert predict(True).moves and predict(True) == predict(False)


# --- properties ---
def end_first_running(world, end):
    for operation in world.list_running()[:1]:
        end(operation.id)


def start_move(world, node):
    volume = world.volume()
    is_up = all(world.store.node(id).status.state is NodeState.READY for id in (node, *volume.nodes))
    if is_up and volume.move is None and volume.nodes != [node]:
        world.move(node)


ACTIONS = {
    "request": lambda world, node: world.queue(),
    "request elsewhere": lambda world, node: world.queue(target="other"),
    "check": lambda world, node: world.queue(CHECK),
    "prune": lambda world, node: world.queue(OperationKind.PRUNE),
    "restore": lambda world, node: world.queue(RESTORE_IMAGE, node_id=node, snapshot="00000001"),
    "succeed": lambda world, node: end_first_running(world, world.succeed),
    "fail": lambda world, node: end_first_running(world, world.fail),
    "down": lambda world, node: world.set_node(node, state=NodeState.DOWN),
    "disconnected": lambda world, node: world.set_node(node, state=NodeState.DISCONNECTED),
    "up": lambda world, node: world.set_node(node, state=NodeState.READY),
    "move": start_move,
    "hold rounds": lambda world, node: world.held.symmetric_difference_update({"copies"}),
    "read-only": lambda world, node: world.change_target(is_read_only=node == "w1"),
    "new leader": lambda world, node: world.new_leader(),
}


@settings(max_examples=40, deadline=None)
@given(
    st.booleans(),
    st.lists(
        st.tuples(st.sampled_from(sorted(ACTIONS)), st.sampled_from(["w1", "w2", "w3"]), st.sampled_from([0, 1, 2000])),
        max_size=20,
    ),
)
def test_every_operation_ends_and_each_repository_runs_one_at_a_time(is_replicated, steps):
    """`PlannerWorld` checks the invariants of each start."""
    world = make_planner_world("H * * * *", keep=Retention(last=2))
    world.add_target("other", cluster_schedule="H * * * *", check_schedule="H * * * *")
    world.add_backup("00000001", 1.0)
    if is_replicated:
        world.replicate(every_s=3000.0)
    for action, node, seconds in steps:
        ACTIONS[action](world, node)
        world.pass_time(seconds)
    # A new leader has nothing to add, so the planner has not missed an event.
    world.run()
    version = world.store.version
    world.new_leader()
    world.run()
    assert world.store.version == version
    unfinished = {it.id for it in list_unfinished_operations(world.store)}
    world.change_target("other", cluster_schedule="", check_schedule="")
    world.set_policy(schedule="")
    world.work_for(2 * WAIT_MAX_S)
    assert not unfinished & {it.id for it in list_unfinished_operations(world.store)}
