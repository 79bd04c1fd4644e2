"""Tests that files hold a service's only replica for five minutes after their node is lost, and no other task."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.objects import UNLIMITED_LEASE_S
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, LogDriver, Mount, Placement, Port
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.volumes.inventory import DataMountKind
from swarm.plan.lease_terms import choose_lease_duration_s
from swarm.plan.losses.mounts import list_mount_losses
from swarm.plan.losses.nodes import list_node_losses
from swarm.plan.scheduler.by_volume import group_by_affinity
from swarm.plan.volumes.file_holds import FILE_HOLD_S
from swarm.plan.volumes.left_behind import list_node_update_losses
from tests.plan.volumes.tie_world import BIND, DATABASE, EMPTY, FILES, MOUNTS, SQLITE, TARGET, TieWorld, make_spec, pin

IMAGE = DataMountKind.IMAGE
CACHE = Mount(TARGET, options=(ANYWHERE_VOLUME_OPTION,))
LOKI, JSON_FILE = ("Log", "loki"), ("Log", "json-file")


def crash(world):
    world.report(world.running("db")[0].id, TaskState.FAILED, exit_code=1)


def lose(world, seconds):
    world.set_node("w1", state=NodeState.DOWN)
    world.pass_time(seconds)
    return world


def has_moved(world):
    return "w2" in world.where()


def describe(world, name, **fields):
    node = world.store.node(name)
    world.commit(Update(evolve(node, description=evolve(node.description, **fields))))


@pytest.mark.parametrize("kind", MOUNTS)
@pytest.mark.parametrize("event", [TieWorld.run, TieWorld.new_leader, TieWorld.update])
def test_replica_moves_exactly_at_the_deadline(kind, event):
    world = lose(TieWorld(kind, FILES), 100)
    event(world)
    world.pass_time(world.store.node("w1").status.since + FILE_HOLD_S - 1 - world.now)
    assert not has_moved(world) and "w1, which is down; the task waits 5 minutes" in world.error()
    world.pass_time(1)
    assert has_moved(world)


@pytest.mark.parametrize("ports", [(), (Port(80, 80),)])
@pytest.mark.parametrize("availability", [Availability.ACTIVE, Availability.PAUSE])
def test_node_that_returns_in_time_keeps_its_task(ports, availability):
    world = TieWorld(content=FILES, spec=make_spec(BIND, ports=ports))
    (old,) = world.running("db")
    world.set_node("w1", availability=availability)
    lose(world, FILE_HOLD_S - 1).change_node(state=NodeState.READY)
    world.pass_time(600)
    assert [task.id for task in world.live("db")] == [old.id] and list(world.wrote["db"]) == ["w1"]


def test_replacement_is_not_placed_while_the_returned_task_still_has_its_port():
    world = lose(TieWorld(content=FILES, spec=make_spec(BIND, ports=(Port(80, 80),))), 30)
    world.set_node("w1", state=NodeState.READY)
    service = world.service("db")
    ((_, affinity),) = group_by_affinity(world.store, service, service.spec, world.live("db")[-1:], {})
    assert affinity is not None and "w2" not in affinity.nodes


@pytest.mark.parametrize(("outage_s", "node"), [(FILE_HOLD_S - 10, "w1"), (FILE_HOLD_S + 10, "w2")])
def test_stopped_engine_counts_as_a_loss(outage_s, node):
    world = TieWorld(content=FILES)
    executors = world.store.node("w1").description.executors
    describe(world, "w1", executors=())
    world.report(world.running("db")[0].id, TaskState.FAILED, exit_code=255)
    world.pass_time(outage_s)
    describe(world, "w1", executors=executors)
    world.pass_time(30)
    assert world.where() == [node]


def make_logging_spec():
    spec = make_spec(BIND)
    return evolve(spec, task=evolve(spec.task, log_driver=LogDriver("loki")))


@pytest.mark.parametrize("event", [crash, TieWorld.update])
@pytest.mark.parametrize(("outage_s", "node"), [(FILE_HOLD_S - 60, "w1"), (FILE_HOLD_S + 10, "w2")])
def test_node_that_loses_what_the_task_needs_counts_as_lost(event, outage_s, node):
    world = TieWorld(content=FILES)
    for name in ("w1", "w2"):
        describe(world, name, plugins=(LOKI, JSON_FILE))
    world.declare(make_logging_spec())
    world.pass_time(60)
    describe(world, "w1", plugins=(JSON_FILE,))
    event(world)
    world.pass_time(outage_s)
    describe(world, "w1", plugins=(LOKI, JSON_FILE))
    world.pass_time(30)
    assert world.where() == [node]


def test_update_that_needs_another_node_does_not_wait():
    world = TieWorld(content=FILES)
    describe(world, "w1", plugins=(JSON_FILE,))
    describe(world, "w2", plugins=(LOKI, JSON_FILE))
    world.declare(make_logging_spec())
    world.pass_time(30)
    assert world.where() == ["w2"]


@pytest.mark.parametrize(
    "options",
    [
        {"content": EMPTY, "is_in_use": True},
        {"kind": IMAGE, "content": FILES, "is_untouched": True},
        {"kind": DataMountKind.ANONYMOUS, "content": SQLITE, "spec": make_spec(CACHE), "is_disposable": True},
        {"content": FILES, "spec": make_spec(evolve(BIND, read_only=True)), "is_read_only": True},
        {"content": FILES, "is_shared": True},
        {"content": FILES, "spec": make_spec(BIND, replicas=2)},
        {"content": FILES, "spec": make_spec(BIND, replace_after_s=0.0)},
    ],
    ids=["empty", "image's files", "cache", "read-only", "network share", "two replicas", "replace-after"],
)
def test_other_tasks_move_at_once(options):
    world = lose(TieWorld(**options), 1)
    assert {task.node_id for task in world.live("db")} == {"w2"}


@pytest.mark.parametrize(
    "release",
    [
        lambda world: world.fence("w1"),
        lambda world: world.remove_node("w1"),
        lambda world: world.set_node("w1", availability=Availability.DRAIN),
        lambda world: world.update(placement=Placement(constraints=("node.hostname!=w1",))),
        lambda world: world.update(runtime=ContainerSpec("1", mounts=(CACHE,))),
    ],
    ids=["fence", "rm", "drain", "constraint", "volume-home"],
)
def test_user_can_end_the_wait(release):
    release(world := lose(TieWorld(IMAGE, FILES), 30))
    world.pass_time(30)
    assert has_moved(world)


def test_lease_outlasts_a_short_loss():
    def choose(content):
        world = TieWorld(content=content, spec=make_spec(BIND, at_most_one=True))
        return choose_lease_duration_s(world.store, world.running("db")[0], world.service("db").spec)

    assert choose(EMPTY) < 30 and 240 < choose(FILES) < FILE_HOLD_S and choose(SQLITE) == UNLIMITED_LEASE_S


@pytest.mark.parametrize("kind", MOUNTS)
@pytest.mark.parametrize(("content", "count"), [(FILES, 1), (EMPTY, 0), (DATABASE, 0), (SQLITE, 0)])
def test_drain_and_constraint_say_beforehand_which_files_they_leave(kind, content, count):
    world = TieWorld(kind, content)
    node, spec = world.store.node("w1"), world.service("db").spec
    drain = list_node_update_losses(world.store, node, evolve(node.spec, availability=Availability.DRAIN))
    assert drain == list_mount_losses(world.store, [pin(spec, "w2")])
    assert len(drain) == count and all("which stay on w1" in loss.text for loss in drain)
    assert (
        list_node_update_losses(world.store, node, node.spec) == list_mount_losses(world.store, [pin(spec, "w1")]) == ()
    )
    assert len(list_node_losses(world.store, "w1")) == (content is not EMPTY)


@pytest.mark.parametrize("other_labels", [{}, {"role": "web"}])
def test_removed_label_leaves_files_only_if_another_node_has_it(other_labels):
    world = TieWorld(content=FILES)
    world.label_node("w1", role="web")
    world.label_node("w2", **other_labels)
    world.update(placement=Placement(constraints=("node.labels.role==web",)))
    node = world.store.node("w1")
    assert len(list_node_update_losses(world.store, node, evolve(node.spec, labels={}))) == len(other_labels)
