"""Tests that a task starts only on the volume generation recorded in the store, and that the store follows what the
markers prove.
"""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.actors.volumes.node_requests import build_requests_by_node
from swarm.model.changes import Create, Update
from swarm.model.features import Feature
from swarm.model.ids import TaskId
from swarm.model.readiness import REQUEST_DRAIN_S
from swarm.model.specs import EXTERNAL_VOLUME_OPTION, Placement, Replicated, ReplicatedJob, Route
from swarm.model.states import Availability, NodeState, Role, TaskState, VolumeMovePhase
from swarm.model.volumes.markers import VolumeMarker, continue_generation, derive_generation, start_generation
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.plan.requests.volume_directories import promote_directory, set_primary_nodes
from swarm.plan.requests.volumes import list_volume_views, move_volume, remove_volumes
from swarm.plan.volumes.explain import find_volume_loss
from swarm.plan.volumes.failover import abandon_node_volumes, apply_failover_report
from swarm.plan.volumes.forecast import assume_node_reports
from swarm.plan.volumes.migration import (
    DRAIN_RETRY_DELAY_S,
    FINAL_COPY_ERROR_GRACE_S,
    FINAL_COPY_TIMEOUT_MIN_S,
    FIRST_REPORT_TIMEOUT_S,
    apply_copy_pass_report,
)
from swarm.plan.volumes.placement import stop_misplaced_tasks
from swarm.plan.volumes.reconcile import reconcile_volume
from swarm.plan.volumes.replication import abort_replication_round
from swarm.plan.volumes.restore import mark_restored_volumes_unverified
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.volumes.marker_world import (
    INCOMING,
    OPAQUE,
    PRIMARY,
    REPLICA,
    SUPERSEDED,
    UNMARKED,
    MarkerWorld,
    make_running_marker_world,
)
from tests.plan.volumes.world import database


def pin_to_node(spec, node):
    return evolve(spec, task=evolve(spec.task, placement=Placement(constraints=(f"node.hostname=={node}",))))


def test_volume_is_marked_before_its_first_task_runs():
    world = MarkerWorld()
    world.held.add("promotions")
    world.start_on("w1")
    assert world.where() == [] and world.homes() == ["w1"]
    world.held.clear()
    world.pass_time(1)
    assert world.where() == ["w1"] and world.marker("w1") == VolumeMarker(PRIMARY, world.volume().homes[0].generation)


def test_task_that_never_starts_does_not_bind_the_volume():
    world = MarkerWorld()
    world.refused.add("1")
    world.start_on("w1")
    assert list_volume_views(world.store) == ()


@pytest.mark.parametrize("left", [None, VolumeMarker(UNMARKED), VolumeMarker(PRIMARY, start_generation("another"))])
def test_task_waits_if_its_node_no_longer_has_the_data(left):
    world = make_running_marker_world()
    world.disks["w1"].clear()
    if left is not None:
        world.put("w1", left, is_empty=True)
    world.restart_task()
    (task,) = world.live("db")
    assert world.where() == [] and "volume data" in (task.status.error or world.waits[task.id])
    service = world.service("db")
    assert "swarm volume promote data" in find_volume_loss(world.store, service.spec, service.id, 1, world.now).advice


def test_daemon_without_markers_starts_tasks_but_never_on_a_missing_volume():
    world = MarkerWorld()
    world.put("w1", VolumeMarker(OPAQUE))
    world.start_on("w1")
    assert world.where() == ["w1"] and world.volume().homes[0].generation is None
    world.disks["w1"].clear()
    world.restart_task()
    assert world.where() == [] and "is missing on w1" in world.problem()


def test_unmarked_data_is_adopted_while_its_task_runs():
    world = make_running_marker_world()
    (task,) = world.running("db")
    volume = world.volume()
    world.put("w1", VolumeMarker(UNMARKED))
    world.commit(Update(evolve(volume, homes=(evolve(volume.homes[0], generation=None),), directories=())))
    world.pass_time(1)
    assert world.marker("w1").role is PRIMARY and world.running("db")[0].id == task.id


def test_source_is_superseded_before_the_target_becomes_the_primary():
    world = make_running_marker_world()
    first = world.marker("w1").generation
    world.held.add("supersessions")
    world.move("w2")
    assert (world.marker("w1").role, world.marker("w2").role, world.where()) == (PRIMARY, INCOMING, [])
    world.held.clear()
    world.pass_time(5)
    assert (world.marker("w1").role, world.marker("w2").role, world.where()) == (SUPERSEDED, PRIMARY, ["w2"])
    assert world.marker("w2").generation.has_all_writes_of(first) and world.marker("w2").generation.number == 2


def test_late_supersede_request_does_not_match_after_an_aborted_move():
    world = make_running_marker_world()
    world.held.add("supersessions")
    world.move("w2")
    (late,) = build_requests_by_node(world.store)["w1"].supersessions
    world.move("w1")
    assert world.where() == ["w1"] and world.marker("w1").generation.token != late.token


@pytest.mark.parametrize(
    ("error", "limit_s"), [("", FINAL_COPY_TIMEOUT_MIN_S), ("the disk is full", FINAL_COPY_ERROR_GRACE_S)]
)
def test_final_pass_that_hangs_or_fails_restarts_the_service_at_the_source(error, limit_s):
    world = make_running_marker_world()
    world.held.add("last")
    world.move("w2")
    if error:
        world.commit(
            Update(
                apply_copy_pass_report(
                    world.volume(), world.volume().move.ticket, VolumeMovePhase.LAST, world.now, error
                )
            )
        )
    assert world.where() == []
    world.pass_time(limit_s + 1)
    assert world.where() == ["w1"] and world.volume().move_failure.error == (
        error or "the final data transfer timed out"
    )


def test_final_pass_allows_for_a_routed_tasks_open_requests():
    world = MarkerWorld()
    world.start_on("w1", evolve(database(), routes=(Route("a.test", 80),)))
    world.held.add("last")
    world.move("w2")
    world.pass_time(FINAL_COPY_TIMEOUT_MIN_S + 1)
    assert world.volume().move_failure is None
    world.pass_time(REQUEST_DRAIN_S)
    assert world.volume().move_failure is not None


def test_drain_pauses_after_an_aborted_move_and_then_tries_another_node():
    world = make_running_marker_world()
    world.held.add("last")
    world.set_node("w1", availability=Availability.DRAIN)
    world.pass_time(FINAL_COPY_TIMEOUT_MIN_S + 10)
    failed = world.volume().move_failure.target
    assert world.volume().move is None and world.where() == ["w1"], "the service runs, although its node is drained"
    world.held.clear()
    world.pass_time(DRAIN_RETRY_DELAY_S)
    assert world.where() == world.homes() == sorted({"w2", "w3"} - {failed})


def test_activating_the_node_cancels_a_drain_move_in_its_final_pass():
    world = make_running_marker_world()
    world.held.add("last")
    world.set_node("w1", availability=Availability.DRAIN)
    world.pass_time(10)
    world.set_node("w1", availability=Availability.ACTIVE)
    world.pass_time(5)
    assert world.where() == ["w1"]


def test_drain_moves_a_volume_without_tasks():
    world = make_running_marker_world()
    world.scale(0, "db")
    world.pass_time(30)
    world.set_node("w1", availability=Availability.DRAIN)
    world.pass_time(10)
    assert world.homes() != ["w1"]


def test_drain_lets_a_job_finish_before_its_volume_moves():
    world = MarkerWorld()
    world.lasting = True
    world.start_on("w1", database(mode=ReplicatedJob()))
    world.set_node("w1", availability=Availability.DRAIN)
    world.pass_time(600)
    assert world.where() == ["w1"] and world.volume().move.step is VolumeMovePhase.COPIED
    world.lasting = False
    world.pass_time(10)
    assert [task.status.state for task in world.tasks("db")] == [TaskState.COMPLETE] and world.homes() != ["w1"]


@pytest.mark.parametrize(("obstacle", "text"), [("constraint", "needs node.hostname == w1"), ("drain", "drained")])
def test_move_to_a_node_that_cannot_run_the_service_is_refused(obstacle, text):
    world = MarkerWorld()
    world.start_on("w1", pin_to_node(database(), "w1") if obstacle == "constraint" else database())
    if obstacle == "drain":
        world.set_node("w2", availability=Availability.DRAIN)
    with pytest.raises(SwarmError, match=f"service db cannot run on w2: .*{text}"):
        world.move("w2")


@pytest.mark.parametrize("during_move", [False, True])
def test_restored_store_follows_a_volume_that_has_moved_since(during_move):
    world = make_running_marker_world()
    if during_move:
        world.apply(move_volume(world.store, "data", "w2", world.now, world.ids))
    backup = world.volume()
    world.move("w2")
    newest = world.marker("w2").generation
    world.silent.add("w2")
    world.restore(backup)
    world.pass_time(30)
    assert world.volume().move is None and world.where() == [] and world.problem()
    world.silent.clear()
    world.pass_time(30)
    assert world.where() == ["w2"] and world.marker("w2").generation.descends_from(newest)


def test_restored_store_completes_a_move_that_had_superseded_its_source():
    world = make_running_marker_world()
    backup = world.volume()
    world.held.add("promotions")
    world.move("w2")
    assert (world.marker("w1").role, world.marker("w2").role) == (SUPERSEDED, INCOMING)
    world.restore(backup)
    world.held.clear()
    world.pass_time(30)
    assert world.where() == ["w2"]


def test_restored_volume_waits_for_a_replica_holder_that_is_down():
    world = make_running_marker_world(nodes="w1 w2")
    world.replicate()
    backup = world.volume()
    world.fence("w1")
    assert world.where() == ["w2"]
    world.set_node("w2", state=NodeState.DOWN)
    world.restore(backup)
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(600)
    assert "w1" not in world.where() and "waiting for a report from w2" in world.problem()
    world.set_node("w2", state=NodeState.READY)
    world.pass_time(30)
    assert world.where() == ["w2"] and world.marker("w1") is None, "the former primary is set aside"


def restore_without_the_volume():
    """Return a restored world in which the volume has failed over from w1 to w2, and w2 does not report."""
    world = MarkerWorld("w1 w2")
    world.run()
    world.apply(mark_restored_volumes_unverified(world.store))
    former = start_generation("former")
    world.put("w1", VolumeMarker(PRIMARY, former))
    world.put("w2", VolumeMarker(PRIMARY, derive_generation("failover", [former], ())))
    world.silent.add("w2")
    return world


def test_late_newer_data_of_a_volume_missing_from_the_backup_is_a_conflict():
    world = restore_without_the_volume()
    world.set_node("w2", state=NodeState.DOWN)
    world.create(database())
    world.pass_time(30)
    world.silent.clear()
    world.set_node("w2", state=NodeState.READY)
    world.pass_time(60)
    assert world.where() == ["w1"] and "diverged data on w1 and w2" in world.problem()


def test_volume_created_after_the_backup_waits_for_reports_from_all_nodes():
    world = restore_without_the_volume()
    world.create(database())
    world.pass_time(30)
    assert world.where() == [] and "waiting for a report from w2" in world.problem()
    world.silent.clear()
    world.pass_time(30)
    assert world.where() == ["w2"]


def restore_before_the_first_start(newer_node_state, has_reported):
    """Return a world that was restored to the moment before the volume's first task started on w1. The task still runs,
    and w1 reports it before its volumes. The volume has since failed over to w2, which does not report.

    `has_reported` is whether w1 had ever reported its volumes when the backup was made.
    """
    world = MarkerWorld("w1 w2" if has_reported else "w2")
    if not has_reported:
        world.add_node("w1")
    world.silent.add("w1")
    world.start_on("w1")
    (task,) = world.store.tasks()
    assert task.node_id == "w1" and world.volume() is None
    world.apply(mark_restored_volumes_unverified(world.store))
    former = start_generation("former")
    world.put("w1", VolumeMarker(PRIMARY, former))
    world.put("w2", VolumeMarker(PRIMARY, derive_generation("failover", [former], ())))
    world.set_node("w2", state=newer_node_state)
    world.silent.add("w2")
    world.report(task.id, TaskState.RUNNING)
    world.run()
    world.silent.remove("w1")
    world.pass_time(30)
    return world


@pytest.mark.parametrize("has_reported", [True, False])
def test_volume_first_recorded_from_a_restored_task_waits_for_all_reports(has_reported):
    world = restore_before_the_first_start(NodeState.READY, has_reported)
    world.restart_task()
    assert world.where() == [] and "waiting for a report from w2" in world.problem()
    world.silent.clear()
    world.pass_time(30)
    assert world.where() == ["w2"]


@pytest.mark.parametrize("has_reported", [True, False])
def test_late_newer_data_of_a_volume_first_recorded_from_a_restored_task_is_a_conflict(has_reported):
    world = restore_before_the_first_start(NodeState.DOWN, has_reported)
    world.silent.clear()
    world.set_node("w2", state=NodeState.READY)
    world.pass_time(60)
    assert world.where() == ["w1"] and "diverged data on w1 and w2" in world.problem()


def test_unmarked_volume_first_recorded_from_a_task_is_not_verified():
    world = MarkerWorld("w1")
    world.silent.add("w1")
    world.start_on("w1")
    (task,) = world.store.tasks()
    world.put("w1", VolumeMarker(UNMARKED), is_empty=True)
    world.report(task.id, TaskState.RUNNING)
    world.run()
    world.silent.clear()
    world.pass_time(30)
    world.restart_task()
    assert world.where() == ["w1"] and world.marker("w1").generation.number == 1


def test_restored_volume_waits_for_a_former_manager_that_held_a_replica():
    world = make_running_marker_world(nodes="w1 m1")
    world.commit(Update(evolve(world.store.node("m1"), role=Role.MANAGER)))
    world.replicate()
    world.restore(world.volume())
    world.remove_node("m1")
    world.restart_task()
    assert world.where() == [] and "waiting for a report from m1" in world.problem()
    world.disks["rejoined"] = world.disks["m1"]
    world.add_node("rejoined", hostname="m1")
    world.pass_time(30)
    assert world.where() == ["w1"] and [copy.node_id for copy in world.volume().copies.kept] == ["rejoined"]


def test_newer_data_that_turns_up_after_a_restore_is_a_conflict():
    world = make_running_marker_world()
    first = world.marker("w1").generation
    world.set_node("w3", state=NodeState.DOWN)
    world.put("w3", VolumeMarker(PRIMARY, derive_generation("late", [first], ())), written_at=1_800_000_000.0)
    world.restore(world.volume())
    world.pass_time(30)
    assert world.problem() == ""
    world.set_node("w3", state=NodeState.READY)
    world.pass_time(30)
    assert world.problem() == "volume data has diverged data on w1 and w3 (last write 2027-01-15 08:00:00 UTC)"
    assert world.where() == ["w1"] and build_requests_by_node(world.store)["w1"].measured == ("data",)
    with pytest.raises(SwarmError, match="diverged"):
        world.move("w2")
    world.restart_task()
    assert world.where() == [] and world.marker("w3").role is PRIMARY


@pytest.mark.parametrize("is_same_disk", [False, True])
def test_rejoined_host_is_recognized_by_its_marker_not_its_name(is_same_disk):
    world = make_running_marker_world(nodes="w1 w2")
    world.replicate()
    world.set_node("w1", state=NodeState.DOWN)
    world.disks["new"] = world.disks["w1"] if is_same_disk else {}
    world.add_node("new", hostname="renamed" if is_same_disk else "w1")
    world.pass_time(600)
    assert "new" not in world.where(), "a node that is only down keeps its volumes"
    world.apply(abandon_node_volumes(world.store, world.store.node("w1")))
    world.remove_node("w1")
    world.pass_time(60)
    assert world.where() == (["new"] if is_same_disk else ["w2"])


def test_former_primary_is_set_aside_when_its_host_rejoins_as_a_new_node():
    world = make_running_marker_world(nodes="w1 w2")
    world.replicate()
    world.fence("w1")
    world.remove_node("w1")
    world.disks["new"] = world.disks["w1"]
    world.add_node("new")
    world.pass_time(30)
    (lost,) = world.volume().copies.lost
    assert (lost.node_id, lost.is_set_aside, world.where()) == ("new", True, ["w2"])
    del world.disks["new"]["data", lost.name]
    world.pass_time(1)
    assert world.volume().copies.lost == ()


@pytest.mark.parametrize("has_failover_started", [False, True])
def test_pending_promotion_of_a_replica_follows_its_rejoined_host(has_failover_started):
    world = make_running_marker_world(nodes="w1 w2")
    world.replicate()
    snapshot = world.volume().copies.kept[0].moment
    world.held.add("copies")
    world.move("w2")
    replaced = world.marker("w2").generation
    world.held |= {"promotions", "uses"}  # a node refuses a failover to a replica that is older than its primary
    world.apply(promote_directory(world.store, world.volume(), PromoteDirectory("data", f"w2:{snapshot}"), world.ids))
    world.pass_time(30)
    promoted = world.volume().homes[0].generation
    world.set_node("w2", state=NodeState.DOWN)
    world.disks["new"] = world.disks["w2"]
    world.add_node("new")
    world.pass_time(1)
    if has_failover_started:
        world.fence("w2")
    world.remove_node("w2")
    world.held.remove("promotions")
    world.pass_time(60)
    if has_failover_started:
        assert world.where() == [], "the failover may be moving the replica"
        world.apply(apply_failover_report(world.store, snapshot, "new", world.now, "refused"))
        world.pass_time(60)
    assert (world.where(), world.volume().copies.recovery) == (["new"], None)
    assert world.marker("new") == VolumeMarker(PRIMARY, promoted)
    assert world.marker("new", "data.lost-2026-12-26").generation == replaced


def test_replica_missing_from_its_node_is_dropped():
    world = make_running_marker_world(nodes="w1 w2")
    world.replicate()
    world.held.add("copies")
    world.disks["w2"].clear()
    world.pass_time(1)
    assert world.volume().copies.kept == () and world.volume().copies.round is not None


def test_replicas_are_ignored_after_replication_is_turned_off():
    world = make_running_marker_world()
    world.replicate()
    world.replicate(0, None)
    world.fence("w1")
    assert world.volume().copies.kept == () and world.where() == []


@pytest.mark.parametrize(("stale_s", "target"), [(300, ["w2"]), (900, [])])
def test_automatic_failover_respects_the_maximum_age(stale_s, target):
    world = MarkerWorld("w1 w2")
    world.start_on("w1", evolve(database(), at_most_one=True))
    world.replicate(1, 60.0, on_loss=FailoverPolicy.COPY, max_age_s=600.0)
    world.held.add("copies")
    world.pass_time(stale_s)
    (task,) = world.running("db")
    world.set_node("w1", state=NodeState.DOWN)
    world.report(task.id, TaskState.ORPHANED)
    world.pass_time(60)
    assert world.where() == target
    if not target:
        service = world.service("db")
        assert "--copy-max-age" in find_volume_loss(world.store, service.spec, service.id, 1, world.now).text
        world.fence("w1")
        assert world.where() == ["w2"]


def test_abandoned_round_is_not_retried_before_it_is_due():
    world = make_running_marker_world()
    world.held.add("copies")
    world.replicate(1, 3600.0)
    round = world.volume().copies.round
    world.apply(abort_replication_round(world.store, round.ticket, round.target, "too long", world.now))
    world.pass_time(3599)
    assert world.volume().copies.round is None
    world.pass_time(2)
    assert world.volume().copies.round is not None


@pytest.mark.parametrize("trouble", ["restart", "down"])
def test_scaling_back_returns_to_the_original_data(trouble):
    world = make_running_marker_world()
    world.spread(2)
    world.pass_time(10)
    assert [home.is_extra for home in world.volume().homes] == [False, True]
    if trouble == "down":
        world.set_node("w1", state=NodeState.DOWN)
        world.pass_time(600)
    else:
        world.report(next(task.id for task in world.running("db") if task.node_id == "w1"), TaskState.FAILED)
    world.scale(1, "db")
    world.pass_time(60)
    assert set(world.where()) <= {"w1"}
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(60)
    assert world.where() == world.homes() == ["w1"]


@pytest.mark.parametrize("state", [NodeState.DOWN, NodeState.DISCONNECTED, NodeState.UNKNOWN])
def test_scale_up_uses_no_empty_volumes_while_the_data_is_unreachable(state):
    world = make_running_marker_world()
    world.set_node("w1", state=state)
    world.spread(3)
    world.pass_time(600)
    assert world.homes() == ["w1"] and not {"w2", "w3"} & set(world.where())
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(60)
    assert len(world.where()) == 3


def test_external_mount_follows_a_known_volume():
    world = make_running_marker_world()
    world.move("w3")
    world.create(database("dump", options=(EXTERNAL_VOLUME_OPTION,)))
    world.pass_time(10)
    assert world.where("dump") == ["w3"]


def test_external_mount_avoids_nodes_where_a_scale_up_has_not_started():
    world = make_running_marker_world()
    world.create(pin_to_node(database("busy", "other"), "w1"))
    world.silent |= {"w2", "w3"}
    world.spread(3)
    world.run()
    world.create(database("dump", options=(EXTERNAL_VOLUME_OPTION,)))
    world.pass_time(10)
    assert world.where("dump") == ["w1"]


def test_external_task_on_a_node_without_data_is_replaced_during_scale_up():
    world = make_running_marker_world()
    world.create(pin_to_node(evolve(database("grows"), mode=Replicated(3)), "w1"))
    world.create(database("dump", options=(EXTERNAL_VOLUME_OPTION,)))
    world.settle()
    (task,) = world.live("dump")
    misplaced = evolve(task, id=TaskId("misplaced"), slot=2, node_id="w2")
    world.commit(Create(misplaced))
    assert [change.task_id for change in stop_misplaced_tasks(world.store, world.volume())] == ["misplaced"]


def test_external_volumes_that_exist_on_each_node_stay_independent():
    world = MarkerWorld()
    for node in ("w1", "w2"):
        world.put(node, VolumeMarker(UNMARKED))
        world.create(pin_to_node(database(f"on-{node}", options=(EXTERNAL_VOLUME_OPTION,)), node))
    world.pass_time(10)
    assert (world.where("on-w1"), world.where("on-w2"), list_volume_views(world.store)) == (["w1"], ["w2"], ())


@pytest.mark.parametrize("node", ["", "w1"])
def test_service_after_volume_rm_never_starts_on_a_leftover(node):
    world = make_running_marker_world()
    leftover = world.marker("w1").generation
    world.move("w2")
    world.remove("db")
    world.pass_time(60)
    world.apply(remove_volumes(world.store, ["data"], now=world.now)[1])
    assert list_volume_views(world.store) == ()
    if node:
        world.disks["w2"].clear()  # otherwise the task waits for a choice
    world.create(pin_to_node(database(), node) if node else database())
    world.pass_time(30)
    assert world.where() == [node or "w2"]
    assert (world.marker("w1").generation.volume_id != leftover.volume_id) == bool(node), (
        "pinned elsewhere, it starts empty"
    )


def test_service_after_volume_rm_does_not_adopt_a_primary_of_another_volume():
    world = make_running_marker_world()
    world.put("w2", VolumeMarker(PRIMARY, start_generation("former-extra")))
    world.remove("db")
    world.pass_time(60)
    world.apply(remove_volumes(world.store, ["data"], now=world.now)[1])
    world.disks["w1"].clear()  # otherwise the task waits for a choice
    world.create(pin_to_node(database(), "w2"))
    world.pass_time(30)
    assert world.where() == ["w2"] and world.marker("w2").generation.volume_id != "former-extra"
    assert world.marker("w2", "data.lost-2026-12-26").generation.volume_id == "former-extra"


@pytest.mark.parametrize(("role", "where"), [(PRIMARY, ["w3"]), (SUPERSEDED, []), (REPLICA, [])])
def test_volume_known_only_to_nodes_is_not_started_empty(role, where):
    world = MarkerWorld()
    world.put("w3", VolumeMarker(role, start_generation("g"), snapshot="s" * (role is REPLICA)))
    world.run()
    assert list_volume_views(world.store) == ()
    world.create(database())
    world.pass_time(30)
    assert world.where() == where and len(list_volume_views(world.store)) == 1


def test_forecast_completes_a_move_with_markers():
    world = make_running_marker_world()
    world.silent.update(("w1", "w2", "w3"))
    world.scale(0, "db")
    world.report(world.tasks("db")[0].id, TaskState.SHUTDOWN)
    world.apply(move_volume(world.store, "data", "w2", world.now, world.ids))
    for _ in range(6):
        world.settle()
        world.rehearsal.commit(assume_node_reports(world.store, world.now))
    assert world.homes() == ["w2"] and world.problem() == "" and world.volume().homes[0].promotion is None


@given(
    st.lists(
        st.tuples(
            st.sampled_from(["w1", "w2", "w3"]), st.sampled_from([PRIMARY, SUPERSEDED, INCOMING]), st.integers(0, 4)
        ),
        max_size=3,
    )
)
def test_reconciling_is_idempotent_and_never_returns_to_an_older_generation(markers):
    world = make_running_marker_world()
    generations = [world.marker("w1").generation]
    for number in range(3):
        generations.append(continue_generation(generations[-1], f"g{number}"))
    generations.append(continue_generation(generations[0], "sibling"))
    for node, role, index in markers:
        before = world.volume().homes[0].generation
        world.put(node, VolumeMarker(role, generations[index]))
        world.send_report(node)
        after = world.volume().homes[0].generation
        assert after == before or after.descends_from(before)
        assert reconcile_volume(world.store, world.volume(), world.now, world.ids) == world.volume()


def test_volume_moves_off_a_node_that_was_downgraded():
    world = make_running_marker_world()
    generation, node = world.volume().homes[0].generation, world.store.node("w1")
    world.commit(Update(evolve(node, description=evolve(node.description, version=Feature.VOLUME_GENERATIONS - 1))))
    # The node's last report stays in the store, and the node writes no markers.
    world.held |= {"supersessions", "asides"}
    world.move("w2")
    assert world.where() == ["w2"] and world.volume().homes[0].generation.descends_from(generation)
    assert "w1" not in build_requests_by_node(world.store)


def test_external_mount_does_not_follow_a_volume_that_a_user_created_with_options():
    """Such a volume, an NFS share for example, usually exists on every node."""
    world = MarkerWorld()
    for node in ("w1", "w2"):
        world.put(node, VolumeMarker(OPAQUE))
    world.start_on("w1")
    world.create(pin_to_node(database("reader", options=(EXTERNAL_VOLUME_OPTION,)), "w2"))
    world.pass_time(10)
    assert (world.where(), world.where("reader")) == (["w1"], ["w2"])


def test_replica_is_dropped_when_the_volume_moves_to_its_node():
    world = make_running_marker_world(nodes="w1 w2")
    world.replicate()
    world.held.add("copies")
    world.move("w2")
    assert world.where() == ["w2"] and world.volume().copies.kept == ()


@pytest.mark.parametrize("has_data", [True, False])
def test_move_right_after_setting_the_primary_waits_for_the_next_scan(has_data):
    world = MarkerWorld()
    world.apply(set_primary_nodes(world.store, "data", ["w1"], world.now, world.ids))
    world.move("w2")
    if has_data:
        world.put("w1", VolumeMarker(UNMARKED))
    world.pass_time(FIRST_REPORT_TIMEOUT_S)
    assert world.homes() == ["w2" if has_data else "w1"] and world.volume().move is None
    assert has_data or world.volume().move_failure.error == "volume data has no data on w1"


def test_scale_up_during_a_move_creates_no_data_on_the_move_target():
    world = make_running_marker_world(nodes="w1 w2")
    world.held.add("copying")
    world.move("w2")
    world.spread(2)
    world.pass_time(10)
    assert world.homes() == ["w1"] and world.marker("w2") is None
    world.held.clear()
    world.pass_time(30)
    assert world.volume().homes[0].node_id == "w2" and len(world.where()) == 2 and world.problem() == ""
