"""Tests the volumes, backups, outages and alerts of the cluster stream, and the rows that live views build from them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import evolve

from swarm.actors.control.conditions import ConditionTracker
from swarm.actors.control.streams.overview import DirtyIds, add_conditions, build_change_items
from swarm.actors.control.streams.storage import SUMMARIES_PER_SWEEP, StorageTracker
from swarm.actors.control.user_replies import filter_object
from swarm.actors.quarantine import QuarantineRegistry
from swarm.commands.top.state import TopState
from swarm.commands.ui.rows import Tone
from swarm.model.changes import Create, Delete, Kind
from swarm.model.events import Event
from swarm.model.objects import Volume
from swarm.model.specs import Global, ReplicatedJob
from swarm.model.states import NodeState
from swarm.model.users import User, UserRole
from swarm.plan.requests.backup_status import add_backup_statuses
from swarm.plan.requests.volumes import list_volume_views
from swarm.wire.messages.overview import ClusterChanges
from tests.plan.alerts.test_conditions import make_world
from tests.plan.backups.test_health import DAY, HealthWorld, make_service
from tests.plan.backups.world import PASSWORD
from tests.plan.volumes.replication_world import make_replicating_world
from tests.plan.world import spec


class Subscriber:
    """A live view that follows a world's store."""

    def __init__(self, world: Any) -> None:
        self.world, self.tracker, self.state = world, StorageTracker(), TopState()
        self.dirty = DirtyIds.from_view(world.store)
        self.tracker.mark_all(world.store)
        self.conditions = ConditionTracker(world.store, world.now)
        listener = world.rehearsal.listener

        def mark(events: Sequence[Event]) -> None:
            self.dirty.add(world.store, events)
            self.tracker.mark_events(world.store, events)
            self.conditions.mark_events(events)
            if listener is not None:
                listener(events)

        world.rehearsal.listener = mark

    def read(self, *, sweeps: bool = False) -> list[ClusterChanges]:
        if sweeps:
            self.tracker.mark_next_sweep()
            self.conditions.mark_due(self.world.store, self.world.now)
        store, now = self.world.store, self.world.now
        items = [
            *build_change_items(store, self.dirty, None, QuarantineRegistry(), now, is_initial=not self.state.version)
        ]
        items += self.tracker.build_items(store, now)
        items[-1:] = add_conditions(items[-1:], self.conditions.refresh(store, now))
        self.dirty = DirtyIds()
        for item in items:
            self.state.apply_changes(item)
        return items

    def read_backup(self, *, sweeps: bool = False) -> tuple[Tone, str]:
        self.read(sweeps=sweeps)
        (row,) = self.state.volumes["storage:data"].backups
        return row.tone, row.state

    def read_volume(self, *, sweeps: bool = False) -> tuple[Tone, str]:
        self.read(sweeps=sweeps)
        (row,) = self.state.volumes.values()
        return row.tone, row.state


def test_backup_row_follows_success_lateness_and_failure() -> None:
    world = HealthWorld()
    subscriber = Subscriber(world)
    assert subscriber.read_backup() == (Tone.IDLE, "no backup yet")
    operation = world.start()
    assert subscriber.read_backup() == (Tone.BUSY, "backing up")
    world.complete(operation)
    assert subscriber.read_backup() == (Tone.GOOD, "up to date")
    world.pass_time(2 * DAY)
    assert subscriber.read_backup(sweeps=True) == (Tone.BAD, "overdue")
    world.fail(world.start())
    assert subscriber.read_backup() == (Tone.BAD, "failed, overdue")
    assert "Access Denied" in subscriber.state.volumes["storage:data"].backups[0].note


def test_streamed_volumes_equal_those_of_volume_ls() -> None:
    world = HealthWorld(make_service("data", "wal"))
    world.set_policy()
    streamed = tuple(summary.view for item in Subscriber(world).read() for summary in item.volumes)
    assert streamed == add_backup_statuses(world.store, list_volume_views(world.store), world.now)
    assert [len(view.backups) for view in streamed] == [1, 1]


def test_volume_row_follows_its_replica_and_its_nodes() -> None:
    world, primary, other = make_replicating_world()
    subscriber = Subscriber(world)
    assert subscriber.read_volume() == (Tone.BUSY, "copying")
    world.keep()
    world.tell_copies()
    assert subscriber.read_volume() == (Tone.GOOD, "in use")
    world.set_node(other, state=NodeState.DOWN)
    assert subscriber.read_volume() == (Tone.WAITING, "copy missing")
    assert [(it.node, it.is_lost) for it in subscriber.state.volumes["storage:data"].replicas] == [(other, True)]
    world.set_node(other, state=NodeState.READY)
    world.rehearsal.now += DAY
    assert subscriber.read_volume(sweeps=True) == (Tone.WAITING, "copy overdue")
    world.set_node(primary, state=NodeState.DOWN)
    assert subscriber.read_volume() == (Tone.BAD, "node down, copy overdue")


def test_only_changed_volumes_are_sent_and_a_sweep_is_bounded() -> None:
    world = HealthWorld()
    world.commit(*(Create(Volume(f"v{number}")) for number in range(5 * SUMMARIES_PER_SWEEP)))
    subscriber = Subscriber(world)
    subscriber.read()
    _, sweep = subscriber.read(sweeps=True)
    assert (sweep.volumes, sweep.repositories, sweep.gone) == ((), (), ())
    world.commit(Delete(Kind.VOLUME, "v7"), Create(Volume("new")))
    _, item = subscriber.read()
    assert ([it.view.volume.name for it in item.volumes], item.gone) == (["new"], ("storage:v7",))
    assert "storage:v7" not in subscriber.state.volumes


def test_only_admins_see_backups_of_the_cluster_and_nobody_sees_credentials() -> None:
    *_, item = Subscriber(HealthWorld()).read()
    assert [it.name for it in item.repositories] == ["offsite/cluster", "offsite/images"]
    assert not any(secret in repr(item) for secret in (PASSWORD, "s3-secret", "s3.example.com"))
    for user in (User("vera", UserRole.VIEWER), User("dana", UserRole.DEPLOYER)):
        assert filter_object(user, item) == evolve(item, repositories=())


def test_global_service_whose_only_node_is_down_is_an_outage() -> None:
    world = make_world("a")
    for each in (spec("agent", mode=Global()), spec("idle", 0), spec("job", mode=ReplicatedJob())):
        world.create(each)
    world.pass_time(10)
    subscriber = Subscriber(world)
    subscriber.read()
    assert not any(row.is_outage for row in subscriber.state.services.values())
    world.set_node("a", state=NodeState.DOWN)
    world.pass_time(300)
    subscriber.read()
    assert [(row.name, row.state) for row in subscriber.state.services.values() if row.is_outage] == [("agent", "down")]


def test_alert_is_sent_while_it_fires() -> None:
    world = make_world()
    subscriber = Subscriber(world)
    world.set_node("a", state=NodeState.DOWN)
    world.pass_time(300)
    (alert,) = (alert for item in subscriber.read() for alert in item.alerts)
    world.set_node("a", state=NodeState.READY)
    world.pass_time(300)
    (item,) = subscriber.read()
    assert (item.alerts, item.gone) == ((), (alert.id,))
