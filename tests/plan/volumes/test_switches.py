"""Tests when a service is reported to have left data behind, and when that ends."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create, Update
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Isolation, Mount, Placement
from swarm.model.states import Availability, MountType, NodeState, TaskState
from swarm.model.volumes.inventory import DataChoice, DataMount, DataMountKind
from swarm.model.volumes.local import DataReplacement, Volume
from swarm.plan.conditions.rules import Problem
from swarm.plan.conditions.task_volumes import assess_left_data
from swarm.plan.services.revise import revise_service
from swarm.plan.volumes.inventory import apply_mount_report
from swarm.plan.volumes.switches import LEFT_DATA_REPORT_S
from tests.plan.volumes.tie_world import BIND, DATABASE, EMPTY, FILES, TARGET, TieWorld, make_spec, pin

ANONYMOUS, NAMED, NEW = Mount(TARGET), Mount(TARGET, "data"), Mount(TARGET, "new")
CACHE = Mount(TARGET, options=(ANYWHERE_VOLUME_OPTION,))


class ReportingWorld(TieWorld):
    """A world whose nodes report the directories of `db`. Each one has `content`."""

    def __init__(self, *mounts, content=FILES, replicas=1):
        self.content, self.ledgers = content, {"w1": {}, "w2": {}}
        super().__init__(content=None, spec=make_spec(*mounts, replicas=replicas))
        self.pass_time(10)

    def agents(self):
        has_changed = super().agents()
        for node in (it.id for it in self.store.nodes() if it.id not in self.silent):
            changes, _ = apply_mount_report(self.store, node, self.scan(node), self.now)
            self.apply(changes)
        return has_changed

    def scan(self, node):
        ledger, used = self.ledgers[node], {}
        for task in self.store.tasks_of_node(node):
            spec = self.store.spec_of(task)
            if task.status.state is TaskState.RUNNING and spec.name == "db":
                used |= {(it := self.describe(task, mount)).id: it for mount in spec.task.runtime.mounts}
        for id, record in ledger.items():
            if record.is_in_use and id not in used:
                ledger[id] = evolve(record, is_in_use=False, last_used_at=self.now)
        ledger |= used
        return list(ledger.values())

    def describe(self, task, mount):
        kind = DataMountKind.NAMED if mount.source else DataMountKind.ANONYMOUS
        return DataMount(
            task.node_id,
            DataMountKind.BIND if mount.type is MountType.BIND else kind,
            mount.source or f"f00d{task.node_id}",
            "db",
            task.slot,
            mount.target,
            self.content,
            service_id=task.service_id,
            is_in_use=True,
            last_used_at=task.created_at,
            is_read_only=mount.read_only,
            is_disposable=bool(mount.options),
        )

    def mount(self, *mounts):
        self.update(runtime=ContainerSpec("1", mounts=mounts))

    def lose(self, node):
        self.set_node(node, state=NodeState.DOWN)
        self.pass_time(400)

    def left(self):
        result = assess_left_data(self.store, self.service("db"), self.now)
        return result.text if isinstance(result, Problem) else ""


@pytest.mark.parametrize(("mount", "place"), [(BIND, "host path /srv/db"), (ANONYMOUS, "anonymous volume f00dw1")])
def test_failover_names_the_files_and_its_advice_ends_the_report(mount, place):
    world = ReportingWorld(mount)
    world.lose("w1")
    assert f"files in {place} on w1" in world.left() and "constraint-add" not in world.left()
    world.change_node(state=NodeState.READY)
    assert "`swarm svc update db --constraint-add node.hostname==w1`" in world.left()
    world.update(placement=Placement(constraints=("node.hostname==w1",)))
    assert world.where() == ["w1"] and not world.left()


def test_volume_that_was_renewed_on_the_same_node_can_only_be_exported():
    world = ReportingWorld(ANONYMOUS)
    old = world.running("db")[0].id

    def describe(task, mount):
        return evolve(ReportingWorld.describe(world, task, mount), source="f00dw1" if task.id == old else "beef")

    world.describe = describe
    world.update(runtime=ContainerSpec("2", mounts=(ANONYMOUS,)))
    assert "`swarm volume export f00dw1 -o FILE`" in world.left() and "to go back" not in world.left()


def lose_sidecar(*owner_mounts):
    """Return a world in which `db`, a sidecar of `vpn`, has failed over from w1, and w1 has returned."""
    world = ReportingWorld(BIND)
    world.create(pin(make_spec(name="vpn"), "w1"))
    world.update(runtime=ContainerSpec("1", mounts=(BIND,), isolation=Isolation(network_of="service:vpn")))
    world.update("vpn", placement=Placement())
    world.lose("w1")
    world.update("vpn", runtime=ContainerSpec("1", mounts=owner_mounts))
    world.change_node(state=NodeState.READY)
    assert world.where() == ["w2"]
    return world


def test_sidecar_returns_by_moving_the_service_whose_network_it_shares():
    world = lose_sidecar()
    assert "`swarm svc update vpn --constraint-add node.hostname==w1`" in world.left()
    world.update("vpn", placement=Placement(constraints=("node.hostname==w1",)))
    world.report(world.running("db")[0].id, TaskState.FAILED)  # its node stops it, because the namespace is gone
    world.pass_time(60)
    assert world.where() == ["w1"] and not world.left()


def test_sidecar_cannot_return_if_that_service_has_a_volume_elsewhere():
    assert "copy what you need" in lose_sidecar(NAMED).left()


def test_no_constraint_is_advised_while_the_node_cannot_run_the_service():
    world = ReportingWorld(BIND)
    world.lose("w1")
    node = world.store.node("w1")
    world.commit(Update(evolve(node, description=evolve(node.description, executors=()))))
    world.change_node(state=NodeState.READY)
    assert "on w1" in world.left() and "constraint-add" not in world.left()


def test_failover_back_to_older_files_names_the_newer_ones():
    world = ReportingWorld(BIND)
    world.lose("w1")
    world.change_node(state=NodeState.READY)
    world.lose("w2")
    assert "on w2" in world.left() and "on w1" not in world.left()


def test_no_constraint_is_advised_that_the_service_could_not_meet():
    world = ReportingWorld(BIND)
    world.update(placement=Placement(constraints=("node.hostname!=w1",)))
    assert "on w1" in world.left() and "constraint-add" not in world.left()
    world = ReportingWorld(BIND, Mount("/other", "data"))
    world.change_node(availability=Availability.DRAIN)
    world.change_node(availability=Availability.ACTIVE)
    assert world.where() == ["w2"] and "copy what you need" in world.left() and "volume data" not in world.left()


@pytest.mark.parametrize("old", [BIND, ANONYMOUS, NAMED])
@pytest.mark.parametrize("new", [NEW, evolve(BIND, source="/srv/new"), evolve(NEW, target="/elsewhere")])
def test_other_storage_is_reported_until_the_service_returns(old, new):
    world = ReportingWorld(old, content=DATABASE)
    world.mount(new)
    world.update()
    assert "a PostgreSQL database in" in world.left() and (old.source or "f00d") in world.left()
    world.mount(old)
    assert not world.left()


@pytest.mark.parametrize(
    "end",
    [
        lambda world: world.pass_time(LEFT_DATA_REPORT_S),
        lambda world: world.ledgers["w1"].clear(),
        lambda world: world.mount(CACHE),
        lambda world: world.scale(0, "db"),
    ],
    ids=["time", "pruned", "declared a cache", "stopped"],
)
def test_report_ends(end):
    world = ReportingWorld(ANONYMOUS)
    world.change_node(availability=Availability.DRAIN)
    world.update()
    assert world.left()
    end(world)
    world.pass_time(30)
    assert not world.left()


@pytest.mark.parametrize(
    "world",
    [
        lambda: ReportingWorld(NAMED),
        lambda: ReportingWorld(CACHE),
        lambda: ReportingWorld(BIND, content=EMPTY),
        lambda: ReportingWorld(BIND, replicas=2),
        lambda: ReportingWorld(evolve(BIND, read_only=True)),
    ],
    ids=["moved volume", "cache", "empty", "two replicas", "read-only"],
)
def test_drain_that_leaves_nothing_of_value_is_not_reported(world):
    (world := world()).change_node(availability=Availability.DRAIN)
    assert set(world.where()) == {"w2"} and not world.left()
    world.scale(1, "db")
    world.update()
    assert not world.left()


@pytest.mark.parametrize("mounts", [(NAMED,), (NAMED, evolve(BIND, target="/moved"))], ids=["removed", "remounted"])
def test_change_that_brings_no_other_directory_is_not_reported(mounts):
    world = ReportingWorld(NAMED, evolve(BIND, target="/logs"))
    world.update(placement=Placement(constraints=("node.hostname==w1",)))
    world.mount(*mounts)
    assert not world.left()


def test_copy_in_a_new_volume_is_not_reported():
    world = ReportingWorld(BIND)
    world.commit(Create(Volume("new", replacements=(DataReplacement("import", is_restore=True),))))
    world.mount(NEW)
    assert world.where() and not world.left()


def test_confirmed_change_is_not_reported():
    world = ReportingWorld(NAMED)
    world.commit(
        *revise_service(world.store, world.service("db"), make_spec(NEW), world.now, data_choice=DataChoice.ANY)
    )
    world.pass_time(30)
    assert len(world.store.data_mounts.all()) == 2 and not world.left()


def test_data_of_a_removed_service_is_not_reported():
    world = ReportingWorld(NAMED)
    world.remove("db")
    world.pass_time(30)
    world.create(make_spec(NEW))
    world.pass_time(30)
    assert len(world.store.data_mounts.all()) == 2 and not world.left()


def test_data_that_an_earlier_release_has_left_is_not_reported():
    world = ReportingWorld(BIND)
    (record,) = world.store.data_mounts.all()
    old = evolve(record, node_id="w2", is_in_use=False, last_used_at=record.last_used_at - 60)
    world.ledgers["w2"][old.id] = old
    world.update()
    world.restart_task()
    assert len(world.store.data_mounts.all()) == 2 and not world.left()


@pytest.mark.parametrize(
    ("old", "new", "advice"),
    [
        ({"kind": DataMountKind.IMAGE}, {"kind": DataMountKind.IMAGE, "node_id": "w2"}, "--constraint-add"),
        ({"kind": DataMountKind.IMAGE}, {"kind": DataMountKind.IMAGE, "target": "/v18"}, "undo the change"),
        ({"kind": DataMountKind.IMAGE, "is_untouched": True}, {"kind": DataMountKind.IMAGE, "node_id": "w2"}, ""),
        ({"is_shared": True}, {"is_shared": True}, ""),
        ({"kind": DataMountKind.BIND, "source": "/srv/db"}, {"device": "/srv/db"}, ""),
    ],
    ids=["image's volume", "new image", "image's files", "renamed share", "same host path"],
)
def test_directories_that_the_spec_does_not_tell_apart(old, new, advice):
    world = TieWorld(content=None, spec=make_spec())
    service = world.service("db")
    record = DataMount("w1", DataMountKind.NAMED, "f00d", "db", 1, TARGET, FILES, service_id=service.id)
    world.commit(Create(first := evolve(record, **old)))
    second = evolve(record, source="beef", is_in_use=True, last_used_at=world.now, **new)
    world.commit(*apply_mount_report(world.store, second.node_id, [first, second], world.now)[0])
    text = getattr(assess_left_data(world.store, service, world.now), "text", "")
    assert advice in text and bool(text) == bool(advice)
