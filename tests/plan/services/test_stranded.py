"""Tests updates while a node is down and the other nodes have no room for its tasks."""

import pytest
from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.specs import (
    ContainerSpec,
    Dependency,
    Mount,
    Placement,
    ProcessSpec,
    Replicated,
    ResourceRequirements,
    Resources,
    Route,
    ServiceSpec,
    StartCondition,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import MountType, NodeState, TaskState, UpdateOrder, UpdateState
from swarm.plan.nodes.numbers import NodeNumbersPlanner
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.world import CountingIds, World, list_remaining_changes, planners, preview, service_progress

PLUGINS = (MESH_PLUGIN, ("Volume", "ebs"))
WHOLE_NODE = Resources(memory_bytes=1 << 30)
AUTOMATIC = UpdateConfig(order=UpdateOrder.START_FIRST, is_order_automatic=True)
WORKER = ServiceSpec(
    "web", TaskSpec(ContainerSpec("v1"), resources=ResourceRequirements(reservations=WHOLE_NODE)), Replicated(3)
)
SPREAD = evolve(WORKER, task=TaskSpec(ContainerSpec("v1"), placement=Placement(max_replicas=1)))
SITE = evolve(WORKER, routes=(Route("shop.test", 80),), update=AUTOMATIC, rollback=AUTOMATIC)
DATA = Mount(type=MountType.VOLUME, source="data-{{.Task.Slot}}", target="/data")
DATABASE = evolve(SPREAD, task=evolve(SPREAD.task, runtime=ContainerSpec("v1", mounts=(DATA,))))
stateless = pytest.mark.parametrize("spec", [WORKER, SPREAD, SITE], ids=["worker", "spread", "site"])
any_node = pytest.mark.parametrize("node", "ac")


def lose_node(spec, node="c", state=NodeState.DOWN):
    world = World(all=[*planners(), Scheduler(), NodeNumbersPlanner()])
    for name in "abc":
        world.add_node(name, executors=(spec.task.runtime_kind,), resources=WHOLE_NODE, plugins=PLUGINS)
    world.create(spec)
    world.pass_time(60)
    assert world.programs() == ["v1"] * 3, world.tasks()
    world.set_node(node, state=state)
    world.run()
    return world


def with_image(spec, image, **changes):
    return evolve(spec, task=evolve(spec.task, runtime=evolve(spec.task.runtime, image=image), **changes))


def deploy(world, image, **changes):
    world.declare(with_image(world.service().spec, image, **changes))
    world.pass_time(60)


def list_serving(world):
    return sorted(world.program(task) for task in world.running() if task.node_id not in world.silent)


def get_progress(world):
    return service_progress(world.store, world.service().id, world.now)


@stateless
@any_node
@pytest.mark.parametrize("state", [NodeState.DOWN, NodeState.DISCONNECTED])
def test_fix_reaches_the_remaining_nodes_and_later_the_lost_one(spec, node, state):
    world = lose_node(spec, node, state)
    deploy(world, "v2")
    world.set_node(node, state=NodeState.DOWN)
    world.pass_time(60)
    assert (list_serving(world), world.update_state()) == (["v2", "v2"], UpdateState.COMPLETED)
    progress = get_progress(world)
    assert (progress.converged, progress.running, progress.desired, progress.hopeless) == (True, 2, 3, "")
    assert f"{node} is down" in progress.notes[0]
    assert not list_remaining_changes(world)
    world.set_node(node, state=NodeState.READY)
    world.pass_time(60)
    assert list_serving(world) == ["v2"] * 3 and not get_progress(world).notes


@stateless
@any_node
@pytest.mark.parametrize("good", ["v1", "v2"])
def test_bad_version_spares_a_replica_and_can_be_rolled_back_or_fixed(spec, node, good):
    world = lose_node(spec, node)
    world.broken.add("bad")
    deploy(world, "bad")
    assert set(list_serving(world)) == {"v1"} and get_progress(world).failed
    if good == "v1":
        world.roll_back()
    else:
        world.declare(with_image(spec, good))
    world.pass_time(60)
    assert list_serving(world) == [good, good] and get_progress(world).converged


@stateless
def test_version_that_fits_nowhere_still_stalls(spec):
    world = lose_node(spec)
    deploy(world, "v2", resources=ResourceRequirements(reservations=Resources(memory_bytes=1 << 40)))
    assert "v1" in list_serving(world) and get_progress(world).hopeless


def test_lost_node_excuses_neither_a_scale_up_nor_an_outage():
    world = lose_node(WORKER)
    world.scale(4)
    world.pass_time(60)
    assert get_progress(world).hopeless
    world.scale(3)
    for node in "ab":
        world.set_node(node, state=NodeState.DOWN)
    world.pass_time(60)
    assert get_progress(world).hopeless


@any_node
@pytest.mark.parametrize("driver", ["", "ebs"])
def test_no_update_stops_a_second_member_of_a_database(node, driver):
    runtime = ContainerSpec("v1", mounts=(evolve(DATA, driver=driver),))
    world = lose_node(evolve(DATABASE, task=evolve(DATABASE.task, runtime=runtime)), node)
    for image in ("v2", "v3"):
        deploy(world, image)
        assert list_serving(world) == ["v1", "v1"] and get_progress(world).hopeless
    world.set_node(node, state=NodeState.READY)
    world.pass_time(60)
    assert list_serving(world) == ["v3"] * 3


@pytest.mark.parametrize(("spec", "nodes"), [(WORKER, ["", "a", "b"]), (DATABASE, [""])], ids=["worker", "database"])
def test_preview_shows_how_far_the_update_gets(spec, nodes):
    world = lose_node(spec)
    steps = preview(world.store, with_image(spec, "v2"), world.now, CountingIds("p"))
    assert sorted(step.node_name for step in steps if step.verb == "start") == nodes


def test_deploys_keep_succeeding_after_the_lost_task_is_orphaned():
    world = lose_node(WORKER)
    world.report(next(task.id for task in world.tasks() if task.node_id == "c"), TaskState.ORPHANED)
    limit = world.store.cluster.settings.task_history_limit
    for number in range(2, limit + 3):
        deploy(world, f"v{number}")
        assert get_progress(world).converged
    assert len(world.tasks()) == 3 * limit


@pytest.mark.parametrize(
    ("spec", "healthy", "may_start"), [(WORKER, 0, True), (WORKER, 3, False), (DATABASE, 0, False)]
)
def test_dependent_starts_restarts_and_updates_without_a_stranded_replica(spec, healthy, may_start):
    world = lose_node(spec)
    needed = Dependency("web", StartCondition.HEALTHY, healthy=healthy)
    front = ServiceSpec("front", TaskSpec(ContainerSpec("v1")), after=(needed,))
    world.create(front)
    world.pass_time(60)
    assert bool(world.running("front")) == may_start
    if may_start:
        world.report(world.running("front")[0].id, TaskState.FAILED)
        world.pass_time(60)
        assert world.programs("front") == ["v1"]
        world.declare(with_image(front, "v2"))
        deploy(world, "v2")
        assert world.programs("front") == ["v2"]


@any_node
@pytest.mark.parametrize(("program", "version"), [("/usr/bin/etcd", "v1"), ("patroni", "v1"), ("gunicorn", "v2")])
def test_plain_process_holds_the_update_only_if_it_is_a_database(node, program, version):
    old, new = (evolve(SPREAD, task=evolve(SPREAD.task, runtime=ProcessSpec((program, it)))) for it in ("v1", "v2"))
    world = lose_node(old, node)
    world.declare(new)
    world.pass_time(60)
    assert list_serving(world) == [version] * 2
    world.set_node(node, state=NodeState.READY)
    world.pass_time(60)
    assert list_serving(world) == ["v2"] * 3
