"""Tests the recovery of volumes after all machines of a cluster were lost."""

from __future__ import annotations

from unittest.mock import ANY

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.recovery import RecoveryState
from swarm.model.backups.repositories import OperationFailure
from swarm.model.backups.targets import TargetConnection
from swarm.model.changes import Create, Update
from swarm.model.errors import SwarmError
from swarm.model.ids import NodeId
from swarm.model.objects import Node, Task, Volume
from swarm.model.specs import Global, Mount, Placement, Replicated
from swarm.model.states import Role, TaskState
from swarm.plan.backups.lost_cluster import RecoveryOptions
from swarm.plan.backups.operations import fail_operation, list_unfinished_operations
from swarm.plan.backups.passwords import may_have_former_key, set_password
from swarm.plan.backups.recovery_planner import RETRY_DELAY_S, RecoveryPlanner
from swarm.plan.backups.recovery_state import is_repository_recovering
from swarm.plan.backups.recovery_status import build_recovery_status
from swarm.plan.backups.restores import advance_restore, queue_restore
from swarm.plan.requests.volume_directories import promote_directory, set_primary_nodes
from swarm.plan.requests.volumes import remove_volumes
from swarm.plan.restore import restore_cluster_state
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.backups.world import TARGET, BackupWorld
from tests.plan.volumes.marker_world import PRIMARY, SUPERSEDED
from tests.plan.volumes.world import World, database

MOVED = TargetConnection("s3:https://moved.example.com/offsite", {"AWS_SECRET_ACCESS_KEY": "new"})
SEARCHING, WAITING_FOR_NODE, RESTORING, NO_BACKUP, RESTORED, REPLACED = RecoveryState


class RecoveryWorld(BackupWorld):
    """A world with the `recovery` planner, in which tests end the syncs and downloads by hand."""

    def __init__(self, spec=None):
        self.disks, self.held, self.waits = {}, set(), {}
        World.__init__(self, "w1 w2", RecoveryPlanner())
        self.run()
        self.add_target()
        self.start_on("w1", spec)
        self.set_policy()

    def recover(self, **options):
        """Lose all nodes, and recover with the new node n1."""
        manager = Node(NodeId("manager"), role=Role.MANAGER)
        self.silent.add(manager.id)
        restore_cluster_state(self.store, manager, self.now, recovery=RecoveryOptions(TARGET, MOVED, **options))
        self.new_leader()
        self.add_node("n1")
        self.pass_time(10)

    def sync(self, target=TARGET, **fields):
        for repository in [it for it in self.store.backups.list_repositories() if it.target == target]:
            self.commit(Update(evolve(repository, **(fields or {"needs_sync": False}))))
        self.run()

    def restores(self):
        return list_unfinished_operations(self.store)

    def complete_restore(self):
        (operation,) = self.restores()
        self.commit(Update(evolve(operation, phase=OperationPhase.DOWNLOADED)))
        for _ in range(2):
            if not self.operation(operation.id).is_finished:
                self.apply(advance_restore(self.store, self.operation(operation.id), self.now, self.ids))
            self.pass_time(10)

    def state(self, name="data"):
        return self.volume(name).recovery.state

    def promote_empty(self, name="data"):
        request = PromoteDirectory(name, "n1", is_empty=True)
        self.apply(promote_directory(self.store, self.volume(name), request, self.ids))
        self.pass_time(10)

    def rejoin(self, old="w1", new="n2"):
        self.add_node(new)
        self.disks[new] = self.disks[old]
        self.pass_time(10)


def with_mounts(*sources):
    spec = database()
    mounts = tuple(Mount(f"/{source}", source) for source in sources)
    return evolve(spec, task=evolve(spec.task, runtime=evolve(spec.task.runtime, mounts=mounts)))


def test_newest_backup_is_restored_after_the_sync_and_only_then_the_task_starts():
    world = RecoveryWorld()
    world.add_backup("old", 100.0)
    world.queue()
    world.recover()
    assert {node.id for node in world.store.nodes()} == {"manager", "n1"}
    assert world.store.backups.get_target(TARGET).connection == MOVED
    assert (world.state(), world.restores(), world.where()) == (SEARCHING, [], [])
    assert "volume data is being recovered from a backup" in world.error()
    world.add_backup("new", 200.0)
    world.sync()
    assert [(it.snapshot, it.node_id, it.is_confirmed) for it in world.restores()] == [("new", "n1", True)]
    assert is_repository_recovering(world.store, world.repository()) and world.where() == []
    world.commit(Update(evolve(world.restores()[0], phase=OperationPhase.RUNNING)))
    assert build_recovery_status(world.store).operation_subject == "volume data"
    world.complete_restore()
    (item,) = build_recovery_status(world.store).items
    assert (item.state, item.backup_at, item.node, world.where()) == (RESTORED, 200.0, "n1", ["n1"])
    assert not is_repository_recovering(world.store, world.repository())


@pytest.mark.parametrize(("alone_at", "is_mixed"), [(50.0, False), (200.0, True)])
def test_volumes_that_come_back_from_different_times_get_a_warning(alone_at, is_mixed):
    world = RecoveryWorld(with_mounts("data", "wal"))
    world.add_backup("both", 100.0, "data", "wal")
    world.add_backup("alone", alone_at, "data")
    world.recover()
    world.sync()
    while world.restores():
        world.complete_restore()
    data, wal = build_recovery_status(world.store).items
    assert (data.state, wal.state, data.warning) == (RESTORED, RESTORED, "")
    assert ("swarm volume restore wal --backup both" in wal.warning) == is_mixed


def test_time_limit_selects_an_earlier_backup_and_read_only_covers_all_targets():
    world = RecoveryWorld()
    world.add_target("second")
    world.add_backup("old", 100.0)
    world.add_backup("new", 200.0)
    world.recover(until=150.0, is_read_only=True)
    world.sync()
    assert [it.snapshot for it in world.restores()] == ["old"]
    assert all(target.is_read_only for target in world.store.backups.list_targets())
    assert world.store.backups.get_target("second").connection != MOVED


@pytest.mark.parametrize("was_reverted", [False, True])
def test_password_that_opened_the_backup_replaces_the_stored_one(was_reverted):
    world = RecoveryWorld()
    first = world.store.backups.get_target(TARGET).password
    given, stored = (first, "a second password") if was_reverted else ("a second password", first)
    world.commit(Update(set_password(world.store.backups.get_target(TARGET), stored)))
    world.recover(password=given)
    target = world.store.backups.get_target(TARGET)
    assert (target.password, target.former_passwords) == (given, (stored,))
    assert all(may_have_former_key(target, it) for it in world.store.backups.list_repositories())


def test_volume_without_a_backup_is_blocked_until_the_operator_starts_it_empty():
    world = RecoveryWorld()
    world.recover()
    world.sync()
    assert (world.state(), world.where()) == (NO_BACKUP, [])
    assert "swarm volume promote data NODE --empty" in find_volume_problem(world.store, world.volume()).remedy
    world.promote_empty()
    assert (world.state(), world.where()) == (REPLACED, ["n1"])


def test_volumes_that_were_unused_at_the_time_of_the_backup_are_blocked():
    world = RecoveryWorld()
    world.create(database("queue", "queue-{{.Task.Slot}}", mode=Replicated(2)))
    world.commit(Create(Volume("removed", is_unlisted=True)))
    world.recover()
    world.sync()
    assert (world.state("queue-1"), world.state("queue-2"), world.where("queue")) == (NO_BACKUP, NO_BACKUP, [])
    assert world.volume("removed") is None


def test_volume_still_stands_for_its_project_path():
    world = RecoveryWorld()
    world.commit(Create(Volume("shop_data", project_path="./data")))
    world.recover()
    assert world.volume("shop_data").project_path == "./data"


def test_failed_download_is_retried_with_backoff():
    world = RecoveryWorld()
    world.add_backup("only", 100.0)
    world.recover()
    world.sync()
    for delay_s in (RETRY_DELAY_S, 2 * RETRY_DELAY_S):
        world.fail(world.restores()[0].id)
        world.new_leader()
        world.pass_time(delay_s - 1)
        assert not world.restores() and "the last attempt failed: Access Denied" in world.problem()
        world.pass_time(1)
    world.complete_restore()
    assert world.where() == ["n1"]


def test_operator_may_restore_an_older_backup_after_a_failure():
    world = RecoveryWorld()
    older = world.add_backup("older", 100.0)
    world.add_backup("damaged", 200.0)
    world.recover()
    world.sync()
    world.fail(world.restores()[0].id)
    world.apply(queue_restore(world.store, older, ["data"], "n1", "manual", world.now, is_confirmed=True))
    world.pass_time(10 * RETRY_DELAY_S)
    assert "an operator's restore is in progress" in world.problem()
    world.complete_restore()
    assert (world.state(), world.restores(), world.where()) == (REPLACED, [], ["n1"])


def test_restore_waits_for_a_node_that_satisfies_the_constraints():
    world = RecoveryWorld()
    spec = database()
    world.declare(evolve(spec, task=evolve(spec.task, placement=Placement(("node.hostname!=n1",)))))
    world.add_backup("only", 100.0)
    world.recover()
    world.sync()
    assert world.state() is WAITING_FOR_NODE and "no node can take volume data" in world.problem()
    world.add_node("n2")
    world.run()
    world.complete_restore()
    assert world.where() == ["n2"]


def test_former_disk_replaces_a_pending_restore():
    world = RecoveryWorld()
    world.add_backup("only", 100.0)
    world.recover()
    world.sync()
    world.rejoin()
    assert (world.state(), world.restores(), world.where()) == (REPLACED, [], ["n2"])


def test_former_disk_is_set_aside_after_the_restore():
    world = RecoveryWorld()
    world.add_backup("only", 100.0)
    world.recover()
    world.sync()
    world.complete_restore()
    world.rejoin()
    assert world.where() == ["n1"]
    assert [(it.marker.role, bool(it.set_aside_as)) for it in world.disks["n2"].values()] == [(SUPERSEDED, True)]


def test_group_with_backups_in_two_repositories_is_restored_on_one_node():
    world = RecoveryWorld(with_mounts("data", "log"))
    world.add_backup("both", 100.0, "data", "log")
    world.add_backup("single", 200.0, "data")
    world.recover()
    world.add_node("n2")
    world.sync()
    assert [(it.snapshot, it.destinations) for it in world.restores()] == [("single", ("data",))]
    world.complete_restore()
    assert [(it.snapshot, it.destinations) for it in world.restores()] == [("both", ("", "log"))] and not world.where()
    world.complete_restore()
    assert world.homes("data") == world.homes("log") == world.where()


@pytest.mark.parametrize("has_other_backup", [False, True])
def test_unreachable_second_target_is_awaited_only_as_a_last_resort(has_other_backup):
    world = RecoveryWorld()
    world.add_target("second")
    world.add_backup("unreachable", 200.0, target="second")
    if has_other_backup:
        world.add_backup("reachable", 100.0)
    world.recover()
    world.sync()
    assert world.state() is SEARCHING
    world.sync("second", maintenance_failure=OperationFailure("second says: timeout", world.now))
    assert [it.snapshot for it in world.restores()] == (["reachable"] if has_other_backup else [])
    assert has_other_backup or "second says: timeout" in world.problem()


def test_cluster_only_keeps_the_workers_and_their_volumes():
    world = RecoveryWorld()
    world.queue(OperationKind.BACK_UP_VOLUMES)
    world.recover(keeps_workers=True)
    assert (world.volume().recovery, world.where(), world.restores()) == (None, ["w1"], [])
    assert all(repository.needs_sync for repository in world.store.backups.list_repositories())


def test_listed_time_of_a_backup_selects_that_backup():
    world = RecoveryWorld()
    world.add_backup("old", 100.0)
    world.add_backup("listed", 200.7)
    world.recover(until=200.0)
    world.sync()
    assert [it.snapshot for it in world.restores()] == ["listed"]


@pytest.mark.parametrize(("snapshot", "state"), [("own", RESTORING), ("", NO_BACKUP)])
def test_backups_of_another_cluster_are_not_recovered(snapshot, state):
    world = RecoveryWorld()
    world.add_target("production", is_read_only=True)
    world.add_backup("foreign", 200.0, target="production")
    if snapshot:
        world.add_backup(snapshot, 100.0)
    world.recover()
    world.sync("production")
    world.sync()
    assert (world.state(), "".join(it.snapshot for it in world.restores())) == (state, snapshot)


def test_rehearsal_recovers_a_volume_from_the_second_target_that_its_policy_names():
    world = RecoveryWorld()
    world.add_target("second")
    world.set_policy(target="second")
    world.add_backup("only", 100.0, target="second")
    world.recover(is_read_only=True)
    world.sync("second")
    assert [it.snapshot for it in world.restores()] == ["only"]


def test_cluster_restored_from_a_backup_taken_during_a_recovery_waits_for_its_workers():
    world = RecoveryWorld()
    world.add_backup("only", 100.0)
    world.recover()
    during_recovery = world.volume()
    world.sync()
    world.complete_restore()
    world.silent.add("n1")
    world.restore(during_recovery)
    world.add_node("n2")
    world.pass_time(60)
    assert not world.restores(), "n1 has newer data than the backup"
    world.silent.discard("n1")
    world.pass_time(10)
    assert (world.state(), world.restores(), world.homes()) == (REPLACED, [], ["n1"])


def test_removing_a_volume_cancels_its_download():
    world = RecoveryWorld()
    world.add_backup("only", 100.0)
    world.recover()
    world.sync()
    world.remove("db")
    world.pass_time(60)
    world.apply(remove_volumes(world.store, ["data"], now=world.now)[1])
    world.create(database())
    world.pass_time(60)
    assert world.where() == [], "the volume still has a backup"
    world.apply(
        promote_directory(world.store, world.volume(), PromoteDirectory("data", "n1", is_empty=True), world.ids)
    )
    world.pass_time(30)
    assert (world.where(), world.restores()) == (["n1"], []), "the download would replace the new service's data"


def test_backup_without_its_target_is_refused():
    world = RecoveryWorld()
    with pytest.raises(SwarmError, match="no target named 'other'"):
        restore_cluster_state(world.store, Node(NodeId("m")), world.now, recovery=RecoveryOptions("other", MOVED))


@settings(max_examples=25, deadline=None)
@given(st.lists(st.sampled_from(["sync", "fail", "complete", "leader", "wait", "join", "lose"]), max_size=10))
def test_task_starts_only_on_restored_data_and_the_recovery_finishes(steps):
    world = RecoveryWorld(with_mounts("data", "log"))
    world.add_backup("both", 100.0, "data", "log")
    world.recover()

    def check(world, event):
        if isinstance(event.after, Task) and event.after.status.state is TaskState.RUNNING:
            assert any(
                it.phase in (OperationPhase.SWAPPING, OperationPhase.DONE)
                for it in world.store.backups.list_operations()
            )
            assert all(world.marker(event.after.node_id, name=name).role is PRIMARY for name in ("data", "log"))
        assert len(world.restores()) <= 1

    world.checks.append(check)
    for number, step in enumerate([*steps, "join", "sync", "wait", "complete"]):
        restores = world.restores()
        if step == "sync":
            world.sync()
        elif step == "leader":
            world.new_leader()
        elif step == "join":
            world.add_node(f"j{number}")
        elif step == "complete" and restores:
            world.complete_restore()
        elif step in ("fail", "lose") and restores:
            world.fail(restores[0].id)
            if step == "lose":
                world.remove_node(restores[0].node_id)
        world.pass_time(300 if step == "wait" else 1)
    assert (world.state("data"), world.state("log"), len(world.where())) == (RESTORED, RESTORED, 1)


@pytest.mark.parametrize(("until", "expected"), [(0.0, "real"), (2e9, "future")])
def test_backup_from_the_future_is_recovered_only_on_request(until, expected):
    world = RecoveryWorld()
    world.add_backup("real", 100.0)
    world.add_backup("future", 2e9)
    world.recover(until=until)
    world.sync()
    assert [it.snapshot for it in world.restores()] == [expected]


def test_recovery_names_the_global_service_that_would_block_the_swap():
    world = RecoveryWorld()
    world.create(database("dump", mode=Global()))
    world.add_backup("only", 100.0)
    world.recover()
    world.sync()
    assert not world.restores() and "service dump uses it" in build_recovery_status(world.store).items[0].reason
    world.remove("dump")
    world.pass_time(60)
    world.complete_restore()
    assert world.where() == ["n1"]


@pytest.mark.parametrize("phase", [OperationPhase.SWAPPING, OperationPhase.FAILED])
def test_volume_that_waits_behind_a_stuck_restore_has_a_reason(phase):
    world = RecoveryWorld(with_mounts("data", "log"))
    world.add_backup("first", 200.0, "data")
    world.add_backup("second", 100.0, "log")
    world.recover()
    world.sync()
    assert [it.reason for it in build_recovery_status(world.store).items] == ["", ""]
    world.commit(Update(evolve(world.restores()[0], phase=phase, error="disk error", finished_at=world.now)))
    world.run()
    # `swarm recover` keeps waiting as long as any unfinished item has no reason.
    assert ["disk error" in it.reason for it in build_recovery_status(world.store).items] == [True, True]


@pytest.mark.parametrize("has_node", [False, True])
def test_volume_that_no_service_had_used_is_not_lost(has_node):
    world = RecoveryWorld()
    world.set_policy("spare")
    if has_node:
        world.apply(set_primary_nodes(world.store, "spare", ["w2"], world.now, world.ids))
    world.recover()
    world.create(database("new", "spare"))
    world.pass_time(10)
    assert (world.state("spare"), world.where("new")) == (SEARCHING, [])
    world.sync()
    world.pass_time(10)
    assert (world.volume("spare").recovery, world.volume("spare").backup.target) == (None, TARGET)
    assert world.where("new") == ["n1"]


def test_volume_that_was_first_used_after_the_backup_of_the_cluster_is_restored():
    world = RecoveryWorld()
    world.set_policy("spare")
    world.recover()
    world.add_backup("later", 100.0, "spare")
    world.sync()
    assert [it.destinations for it in world.restores()] == [("spare",)]


def test_volume_whose_service_was_removed_is_still_lost():
    world = RecoveryWorld()
    world.remove("db")
    world.recover()
    world.sync()
    assert world.state() is NO_BACKUP


def test_slot_that_had_not_started_inherits_the_policy_in_a_recovery():
    world = RecoveryWorld(database("db", "data{{.Task.Slot}}"))
    world.set_policy("data1")
    world.scale(2, "db")
    assert world.volume("data2") is None
    world.recover()
    assert world.volume("data2").backup == evolve(world.volume("data1").backup, since=ANY, keeps_before=ANY)
    assert world.repository("data2").needs_sync


def test_failure_that_is_dated_in_the_future_does_not_delay_the_retry():
    world = RecoveryWorld()
    world.add_backup("only", 100.0)
    world.recover()
    world.sync()
    world.commit(*fail_operation(world.store, world.restores()[0], "the clock is wrong", world.now + 365 * 86400))
    world.pass_time(RETRY_DELAY_S)
    assert world.restores()
