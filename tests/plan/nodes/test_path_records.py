"""Tests that only a node's own answer makes a path missing, and when such answers are stored and dropped."""

import pytest

from swarm.model.features import Feature
from swarm.model.host_privileges import BINDS
from swarm.model.reports.host_checks import PathFacts, PathLocation
from swarm.model.specs import BIND_CREATE_SOURCE, Mount
from swarm.model.states import MountType, NodeState, TaskState
from swarm.plan.nodes import host_paths
from tests.plan.blockers.test_blockers import mounting
from tests.plan.stacks.world import StackWorld
from tests.plan.world import World, spec

DATA = "/srv/data"
PRESENT, MISSING = PathFacts(present=(DATA,)), PathFacts(missing=(DATA,))
SPECS = [mounting(Mount("/data", DATA, MountType.BIND, options=(BIND_CREATE_SOURCE,)))]


def record(world, **facts):
    world.commit_all(host_paths.record_path_facts(world.store, facts, SPECS))


def list_records(world):
    return [PathFacts(node.present_paths, node.missing_paths) for node in world.store.nodes()]


def test_path_is_unknown_only_on_nodes_that_might_mount_it_and_gave_no_answer():
    world = StackWorld()
    world.add_node("silent")
    world.add_node("no-engine")
    world.add_node("unsure", executors=("docker",))
    world.add_node("refusing", executors=("docker",), refuses=(BINDS,))
    facts = {"a": PRESENT, "b": MISSING, "no-engine": PathFacts(), "unsure": PathFacts(), "refusing": PRESENT}
    assert host_paths.locate_paths(world.store, [DATA], facts) == (PathLocation(DATA, ("a",), ("silent", "unsure")),)


def test_new_answer_replaces_the_old_one():
    world = StackWorld()
    record(world, a=PRESENT, b=MISSING)
    assert host_paths.list_outdated_nodes(world.store, {"a": PRESENT, "b": PRESENT}, SPECS) == {"b"}
    record(world, a=MISSING, b=PRESENT)
    assert list_records(world) == [MISSING, PRESENT]


@pytest.mark.parametrize("facts", [{"a": PathFacts(present=("/etc/localtime",))}, {"removed": MISSING}])
def test_usual_mount_or_removed_node_causes_no_write(facts):
    specs = [mounting(Mount("/etc/localtime", "/etc/localtime", MountType.BIND))]
    assert host_paths.record_path_facts(StackWorld().store, facts, specs) == []


def test_only_connected_nodes_with_an_engine_and_the_feature_are_asked():
    world = StackWorld()
    world.set_node("b", state=NodeState.DOWN)
    world.add_node("no-engine")
    world.add_node("old", executors=("docker",), version=Feature.HOST_CHECKS - 1)
    assert [node.id for node in host_paths.list_tracked_nodes(world.store)] == ["a"]


def test_asked_path_becomes_unknown_on_a_ready_node_that_does_not_confirm_it():
    world = StackWorld()
    world.add_node("c", NodeState.DOWN)
    record(world, a=MISSING, b=PathFacts(missing=(DATA, "/other")), c=MISSING)
    world.commit_all(host_paths.drop_unconfirmed_paths(world.store, {"a": MISSING}, [DATA]))
    assert list_records(world) == [MISSING, PathFacts(missing=("/other",)), MISSING]


def test_dropped_path_leaves_all_records_and_other_paths_stay():
    world = StackWorld()
    record(world, a=PRESENT, b=PathFacts(missing=(DATA, "/other")))
    world.commit_all(host_paths.drop_path_records(world.store, [DATA]))
    assert host_paths.list_recorded_paths(world.store) == {"/other"}
    assert host_paths.drop_path_records(world.store, [DATA]) == []


@pytest.mark.parametrize(
    ("state", "status", "now_and_later"),
    [
        (TaskState.PENDING, {}, [False, False]),
        (TaskState.PENDING, {"error": "no suitable node"}, [True, True]),
        (TaskState.REJECTED, {}, [True, False]),
        (TaskState.FAILED, {}, [True, False]),
        (TaskState.FAILED, {"running_at": 1.0}, [False, False]),
    ],
)
def test_task_is_stuck_without_a_node_or_just_after_failing_to_start(state, status, now_and_later):
    world = World("a")
    id = world.create(spec())
    world.settle()
    if state is not TaskState.PENDING:
        world.place()
    world.report("t1", state, **status)
    times = world.now, world.now + host_paths.RECENT_FAILURE_S
    assert [host_paths.has_stuck_task(world.store, id, now) for now in times] == now_and_later
