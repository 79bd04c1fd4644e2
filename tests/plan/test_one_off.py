"""Tests how one-off tasks are created, placed and removed, and that they never count as replicas."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.control.views import build_task_view
from swarm.model.changes import Assign, Update
from swarm.model.errors import SwarmError
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId, RaftId, TaskId
from swarm.model.objects import ManagerStatus, Task
from swarm.model.one_off import OneOff, OneOffSpec, apply_overrides
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import (
    NO_ENTRYPOINT,
    ContainerSpec,
    Dependency,
    GenericSpec,
    Global,
    Mount,
    Placement,
    Port,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import Availability, MountType, NodeState, TaskState
from swarm.model.users import Quota, User, UserRole
from swarm.plan.one_off import (
    CLIENT_GONE_REASON,
    DETACHED_RECORD_RETENTION_S,
    DETACHED_RECORDS_MAX,
    ONE_OFF_LEASE_S,
    OneOffPlanner,
)
from swarm.plan.progress.counts import count_service_tasks
from swarm.plan.progress.drain import compute_drain_progress
from swarm.plan.requests import one_off as requests
from swarm.plan.scheduler.enforce import find_unfit_tasks
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.user_logins import revoke_logins
from swarm.plan.volumes.planner import VolumesPlanner
from tests.plan.world import CountingIds, World, planners, service_progress, spec


def make_world(service: ServiceSpec, nodes: str = "a b", **description: Any) -> World:
    world = World(all=[*planners(), Scheduler(), VolumesPlanner(), OneOffPlanner()])
    for name in nodes.split():
        world.add_node(name, **{"executors": ("process", "docker"), **description})
    world.create(service)
    world.run()
    return world


def start(world: World, id: str = "once", slot: str = "", by: str = "a", *, detach: bool = False) -> Task:
    one_off = OneOff(NodeId(by), is_detached=detach)
    world.commit(*requests.create_one_off_task(world.store, TaskId(id), "web", slot, one_off, world.now))
    world.run()
    return world.task(id)


def release(world: World, id: str = "once") -> None:
    world.commit(*requests.release_one_off_task(world.store, TaskId(id), CLIENT_GONE_REASON))
    world.run()
    world.run()


def container(*mounts: Mount, replicas: int = 1) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(ContainerSpec("db", mounts=mounts)), Replicated(replicas))


@pytest.mark.parametrize("mode", [Replicated(0), Replicated(2), Global(), ReplicatedJob()])
def test_one_off_task_runs_without_changing_the_replicas(mode: Any) -> None:
    world = make_world(evolve(spec(mode=mode), ports=(Port(80, 80),)))
    before = world.tasks(), count_service_tasks(world.store, world.service())
    assert start(world).status.state is TaskState.RUNNING  # although replicas may hold the port on every node
    assert not requests.create_one_off_task(world.store, TaskId("once"), "web", "", OneOff(NodeId("a")), world.now)
    world.new_leader()
    world.pass_time(3 * ONE_OFF_LEASE_S)
    assert world.task("once").is_up
    world.report("once", TaskState.FAILED)
    world.pass_time(ONE_OFF_LEASE_S + 1)
    assert world.store.task(TaskId("once")) is None
    assert (world.tasks(), count_service_tasks(world.store, world.service())) == before


def test_one_off_task_waits_for_capacity_only_while_its_lease_is_renewed() -> None:
    resources = Resources(nano_cpus=10, memory_bytes=10)
    world = make_world(spec(resources=ResourceRequirements(reservations=resources)), "a", resources=resources)
    assert "no suitable node" in start(world).status.error
    world.pass_time(ONE_OFF_LEASE_S - 1)
    world.commit(*requests.renew_one_off_task(world.store, TaskId("once")))
    world.scale(0)
    world.pass_time(3)
    assert world.task("once").is_up
    start(world, "second")
    world.pass_time(ONE_OFF_LEASE_S + 1)
    assert world.store.task(TaskId("second")) is None
    assert not requests.renew_one_off_task(world.store, TaskId("second"))


@pytest.mark.parametrize("cached_requirements_max", [1, 100])
def test_one_off_tasks_are_placed_when_filtering_the_nodes_takes_several_plans(
    monkeypatch: pytest.MonkeyPatch, cached_requirements_max: int
) -> None:
    world = make_world(spec(replicas=0), "a b c d")
    world.create(evolve(container(replicas=0), name="db"))
    for name in ("web", "db"):
        world.commit(*requests.create_one_off_task(world.store, TaskId(name), name, "", OneOff(NodeId("a")), world.now))
    monkeypatch.setattr("swarm.plan.scheduler.turn.NODES_PER_PLAN_MAX", 1)
    monkeypatch.setattr("swarm.plan.scheduler.memory.CACHED_REQUIREMENTS_MAX", cached_requirements_max)
    scheduler = Scheduler()
    memory, keys = scheduler.start(world.store)
    plans = [scheduler.plan(world.store, list(keys), memory, world.now, CountingIds("x")) for _ in range(30)]
    changes = [change for plan in plans for group in plan.groups for change in group]
    assert {change.task_id for change in changes if isinstance(change, Assign)} == {"web", "db"}


def test_one_off_task_is_not_placed_on_an_older_node() -> None:
    assert not start(make_world(spec(), version=8)).node_id


def test_at_most_one_excludes_replicas_and_one_off_tasks_in_both_directions() -> None:
    world = make_world(evolve(spec(), at_most_one=True))
    with pytest.raises(SwarmError, match="one of its tasks is running"):
        start(world)
    replica = world.running()[0].id
    world.stubborn.add(replica)
    world.scale(0)
    world.run()
    assert f"waiting for task {replica}" in start(world).status.error
    world.stubborn.clear()
    world.pass_time(2)
    assert world.task("once").is_up
    with pytest.raises(SwarmError, match="one-off task once"):
        start(world, "second")
    world.scale(1)
    world.run()
    assert "waiting for one-off task once" in world.live()[0].status.error
    world.stubborn.add(TaskId("once"))
    release(world)
    assert "waiting for one-off task once" in start(world, "second").status.error
    release(world, "second")
    assert not world.running()
    world.stubborn.clear()
    world.pass_time(2)
    assert world.running()


def test_at_most_one_replica_that_waits_for_a_dependency_makes_way() -> None:
    world = make_world(evolve(spec(), at_most_one=True, after=(Dependency("db"),)))
    assert world.live()[0].is_on_node
    start(world)
    world.pass_time(2)
    assert world.task("once").is_up and not any(task.is_on_node for task in world.tasks())


@pytest.mark.parametrize("mount", [Mount("/d", "data"), Mount("/d", "/srv/data", MountType.BIND)])
def test_one_off_task_goes_where_the_data_is(mount: Mount) -> None:
    world = make_world(container(mount))
    home = world.running()[0].node_id
    assert start(world).node_id == home  # although the other node is idle
    world.set_node(home, availability=Availability.PAUSE)
    assert f"is on {home}" in start(world, "second").status.error


@pytest.mark.parametrize("source", ["data", "data-{{.Task.Slot}}"])
def test_one_off_task_uses_the_volume_of_its_slot(source: str) -> None:
    world = make_world(container(Mount("/d", source), replicas=2), "a b c")
    for task in world.running():
        assert start(world, f"once{task.slot}", str(task.slot)).node_id == task.node_id
    for slot in ("3", "x"):
        with pytest.raises(SwarmError, match="slot"):
            start(world, "third", slot)


def test_one_off_task_of_a_global_service_runs_on_the_named_node() -> None:
    assert start(make_world(spec(mode=Global())), slot="b").node_id == "b"


def test_drain_waits_for_a_started_one_off_task_and_node_loss_removes_it() -> None:
    world = make_world(spec(replicas=0))
    node = start(world).node_id
    world.set_node(node, availability=Availability.DRAIN)
    world.run()
    assert world.task("once").is_up and "runs to completion" in compute_drain_progress(world.store, node).blocked[0]
    world.set_node(node, availability=Availability.ACTIVE)
    world.run()
    assert world.task("once").has_reason(ReasonCode.PLACED)
    world.silent.add(node)
    world.set_node(node, state=NodeState.DOWN)
    world.run()
    assert not world.store.tasks()


def test_one_off_task_survives_updates_and_goes_with_its_service() -> None:
    world = make_world(spec())
    start(world)
    for version in range(2, 15):
        world.declare(spec(version=str(version)))
        world.pass_time(6)
    assert world.task("once").is_up and world.program(world.task("once")) == "1"
    with pytest.raises(SwarmError, match="not a one-off task"):
        requests.remove_one_off_task(world.store, "web.1", "a")
    assert requests.remove_one_off_task(world.store, "once", "a")[1]
    id = world.service().id
    world.remove()
    world.pass_time(2)
    assert not world.store.tasks() and not world.store.revisions_of(id)


def test_one_off_task_keeps_the_constraints_of_its_own_revision() -> None:
    world = make_world(spec(replicas=0), "a")
    start(world)
    world.declare(spec(replicas=0, placement=Placement(("node.labels.zone==east",))))
    node = world.store.node(NodeId("a"))
    assert node is not None and not find_unfit_tasks(node, world.store)


def test_service_removal_waits_for_one_off_tasks() -> None:
    world = make_world(spec(replicas=0))
    id = start(world).service_id
    world.stubborn.add(TaskId("once"))
    world.remove()
    world.run()
    progress = service_progress(world.store, id, world.now)
    assert (progress.removed, progress.text) == (False, "1 task stopping")
    world.stubborn.clear()
    world.pass_time(2)
    assert service_progress(world.store, id, world.now).removed


def test_one_off_tasks_count_toward_the_quota() -> None:
    world = make_world(spec())
    assert world.store.cluster is not None
    users = (
        User("ann", UserRole.DEPLOYER, ("web",), quota=Quota(tasks=2)),
        User("bob", UserRole.DEPLOYER, ("web",), quota=Quota(memory_bytes=1 << 30)),
    )
    world.commit(Update(evolve(world.store.cluster, people=users)))
    start(world, by="@ann")
    with pytest.raises(SwarmError, match="3 tasks, but the quota is 2"):
        start(world, "second", by="@ann")
    with pytest.raises(SwarmError, match="must set a resource limit"):
        start(world, "second", by="@bob")
    release(world)
    assert start(world, "second", by="@ann").is_up


def test_other_runtimes_and_too_many_one_off_tasks_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(SwarmError, match="cannot run one-off tasks"):
        start(make_world(ServiceSpec("web", TaskSpec(GenericSpec("wasm")))))
    monkeypatch.setattr(requests, "ONE_OFF_TASKS_PER_SERVICE_MAX", 1)
    world = make_world(spec())
    start(world)
    with pytest.raises(SwarmError, match="which is the limit"):
        start(world, "second")


def test_record_of_a_detached_task_outlasts_its_lease_and_a_leader_but_expires() -> None:
    world = make_world(spec(replicas=0))
    start(world, detach=True)
    world.report("once", TaskState.FAILED, exit_code=7)
    world.pass_time(DETACHED_RECORD_RETENTION_S / 2)
    world.new_leader()
    world.pass_time(DETACHED_RECORD_RETENTION_S / 2 - 5)
    assert [(task.status.exit_code, task.is_live) for task in world.store.tasks()] == [(7, False)]
    world.pass_time(10)
    assert not world.store.tasks()


def test_only_the_detached_tasks_that_ended_last_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requests, "ONE_OFF_TASKS_PER_SERVICE_MAX", 2)  # records do not count
    world = make_world(spec(replicas=0))
    start(world, "long", detach=True)
    ids = [f"short{number}" for number in range(DETACHED_RECORDS_MAX + 3)]
    for id in ids:
        start(world, id, detach=True)
        world.report(id, TaskState.COMPLETE)
        world.pass_time(1)
    world.report("long", TaskState.COMPLETE)
    world.pass_time(1)
    assert {task.id for task in world.store.tasks()} == {"long", *ids[4:]}
    world.remove()
    world.pass_time(2)
    assert not world.store.tasks()


def test_detached_task_that_has_not_started_depends_on_its_client() -> None:
    world = make_world(spec(replicas=0, placement=Placement(("node.labels.zone==east",))))
    start(world, detach=True)
    world.pass_time(ONE_OFF_LEASE_S + 1)
    assert not world.store.tasks()


@pytest.mark.parametrize(
    ("service", "availability", "is_stopped"),
    [
        (spec(replicas=0), Availability.ACTIVE, False),
        (container(Mount("/d", "data"), replicas=0), Availability.ACTIVE, False),
        (spec(replicas=0), Availability.DRAIN, True),
        (evolve(spec(replicas=0), at_most_one=True), Availability.ACTIVE, True),
    ],
)
def test_detached_task_on_a_lost_node_is_stopped_only_if_something_waits_for_it(
    service: ServiceSpec, availability: Availability, is_stopped: bool
) -> None:
    world = make_world(service)
    node = start(world, detach=True).node_id
    world.silent.add(node)
    world.set_node(node, state=NodeState.DOWN, availability=availability)
    world.pass_time(2 * ONE_OFF_LEASE_S)
    assert [task.desired for task in world.store.tasks()] == [TaskState.SHUTDOWN if is_stopped else TaskState.RUNNING]
    assert build_task_view(world.store, world.task("once")).is_node_down
    world.report("once", TaskState.ORPHANED)
    world.pass_time(2 * ONE_OFF_LEASE_S)
    assert [task.desired for task in world.store.tasks()] == [TaskState.SHUTDOWN]


def test_detached_task_is_not_placed_on_a_node_that_would_stop_it() -> None:
    world = make_world(spec(replicas=0), version=Feature.DETACHED_RUNS - 1)
    assert start(world).node_id and not start(world, "second", detach=True).node_id


def test_detached_task_is_refused_while_a_manager_is_older() -> None:
    world = make_world(spec(replicas=0))
    world.add_node("old", version=Feature.DETACHED_RUNS - 1)
    node = world.store.node(NodeId("old"))
    assert node is not None
    world.commit(Update(evolve(node, manager=ManagerStatus(RaftId(1), "old:4242"))))
    with pytest.raises(SwarmError, match="--detach needs a newer version of swarm on these managers: old"):
        start(world, detach=True)
    assert not world.store.tasks() and start(world).is_up


def test_drain_names_the_command_that_stops_a_detached_task() -> None:
    world = make_world(spec(replicas=0))
    world.set_node(start(world, detach=True).node_id, availability=Availability.DRAIN)
    world.run()
    reason = world.task("once").reason
    assert world.task("once").is_up and reason is not None and "`swarm task rm once`" in reason.text


@pytest.mark.parametrize(
    ("users", "keeps_running"),
    [
        ((), False),
        ((User("ann"),), False),
        ((User("ann", UserRole.DEPLOYER, ("blog",)),), False),
        ((User("ann", UserRole.DEPLOYER, ("web",), quota=Quota(tasks=0)),), True),
        ((revoke_logins(User("ann", UserRole.ADMIN), Instant(2e9)),), True),  # as after a restore of the cluster
    ],
)
def test_planner_stops_a_detached_task_that_its_author_could_not_start(
    users: tuple[User, ...], keeps_running: bool
) -> None:
    world = make_world(container())
    assert world.store.cluster is not None
    world.commit(Update(evolve(world.store.cluster, people=(User("ann", UserRole.ADMIN),))))
    start(world, by="@ann", detach=True)
    world.commit(Update(evolve(world.store.cluster, people=users)))
    world.pass_time(2 * ONE_OFF_LEASE_S)
    assert world.task("once").is_up == keeps_running


def test_finished_detached_task_holds_neither_quota_nor_at_most_one() -> None:
    world = make_world(evolve(spec(replicas=0), at_most_one=True))
    assert world.store.cluster is not None
    ann = User("ann", UserRole.DEPLOYER, ("web",), has_power=True, quota=Quota(tasks=1))
    world.commit(Update(evolve(world.store.cluster, people=(ann,))))
    start(world, by="@ann", detach=True)
    with pytest.raises(SwarmError, match="the quota is 1"):
        start(world, "second", by="@ann", detach=True)
    world.report("once", TaskState.COMPLETE)
    assert start(world, "second", by="@ann", detach=True).is_up


@pytest.mark.parametrize(
    ("overrides", "expected"),
    [
        (OneOffSpec(), (("init",), ("serve",))),
        (OneOffSpec(("ls",)), (("init",), ("ls",))),
        (OneOffSpec(entrypoint=("sh",)), (("sh",), ())),
        (OneOffSpec(("ls",), entrypoint=NO_ENTRYPOINT), (NO_ENTRYPOINT, ("ls",))),
    ],
)
def test_command_and_entrypoint_combine_as_in_compose(overrides: OneOffSpec, expected: object) -> None:
    service = ServiceSpec(
        "web", TaskSpec(ContainerSpec("db", ("init",), ("serve",), labels={"traefik.enable": "true"}))
    )
    runtime = apply_overrides(service, overrides).task.runtime
    assert isinstance(runtime, ContainerSpec)
    assert (runtime.command, runtime.args) == expected and runtime.labels == {"traefik.enable": "false"}
