"""Tests how the nodes' reports about a site's volume decide its update order, and whether a failed update is undone."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Create
from swarm.model.features import VERSION
from swarm.model.specs import ContainerSpec, Mount, Replicated, Route, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import FailureAction, TaskState, UpdateState
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from tests.plan.world import World, list_remaining_changes

AUTOMATIC = UpdateConfig(is_order_automatic=True)
FILES, UNKNOWN = {"content": DirectoryContent.FILES}, {"content": DirectoryContent.UNKNOWN}
SQLITE, POSTGRESQL = {**FILES, "has_sqlite_file": True}, {"content": DirectoryContent.POSTGRESQL}


def make_site(version, replicas=1, update=AUTOMATIC):
    task = TaskSpec(ContainerSpec(f"web:{version}", mounts=(Mount("/uploads", "uploads"),)))
    return ServiceSpec("web", task, Replicated(replicas), update=update, routes=(Route("shop.test", 80),))


def start_site(scan, node_version=VERSION, **settings):
    """Return a world in which version 1 runs, and its node has reported the volume."""
    world = World()
    world.add_node("a", executors=("docker",), version=node_version)
    world.create(make_site(1, **settings))
    world.run()
    for task in world.running() if scan else ():
        record = DataMount("a", DataMountKind.NAMED, "uploads", "web", task.slot, "/uploads", is_in_use=True)
        world.commit(Create(evolve(record, service_id=task.service_id, **scan)))
    return world


def begin_update(world, version, **settings):
    world.hanging.add(f"web:{version}")
    world.declare(make_site(version, **settings))
    world.pass_time(1)


def crash_new_tasks(world, has_written_database=None):
    for task in [it for it in world.live() if it.status.state is TaskState.STARTING]:
        world.report(task.id, TaskState.FAILED, exit_code=1, has_written_database=has_written_database)
    world.pass_time(30)


@pytest.mark.parametrize(
    ("scan", "node_version", "overlaps"),
    [
        (FILES, VERSION, True),
        (FILES, 13, False),
        (SQLITE, VERSION, False),
        (UNKNOWN, VERSION, False),
        (None, VERSION, False),
    ],
)
def test_replicas_overlap_only_on_a_volume_that_is_known_to_hold_no_database(scan, node_version, overlaps):
    world = start_site(scan, node_version, replicas=2)
    begin_update(world, 2, replicas=2)
    assert len(world.running()) == (2 if overlaps else 1)


@pytest.mark.parametrize(
    ("scan", "has_written", "returns"),
    [
        (FILES, False, True),
        (FILES, None, True),
        (FILES, True, False),
        (SQLITE, False, True),
        (SQLITE, None, False),
        (SQLITE, True, False),
        (POSTGRESQL, None, False),
        (UNKNOWN, None, False),
        (None, None, False),
    ],
)
def test_previous_version_returns_unless_a_database_may_have_changed(scan, has_written, returns):
    world = start_site(scan)
    begin_update(world, 2)
    crash_new_tasks(world, has_written)
    assert world.programs() == (["web:1"] if returns else [])
    assert world.update_state() is (UpdateState.ROLLBACK_COMPLETED if returns else UpdateState.PAUSED)


def test_update_only_pauses_while_another_replica_serves():
    world = start_site(SQLITE, replicas=2)
    begin_update(world, 2, replicas=2)
    crash_new_tasks(world, False)
    assert (world.update_state(), world.programs()) == (UpdateState.PAUSED, ["web:1"])


def test_new_replica_that_is_still_monitored_does_not_count_as_serving():
    settings = {"replicas": 2, "update": evolve(AUTOMATIC, parallelism=0)}
    world = start_site(SQLITE, **settings)
    begin_update(world, 2, **settings)
    world.report(world.live()[0].id, TaskState.RUNNING)
    crash_new_tasks(world, False)
    assert "may have changed a database" in world.service().update_status.message


def test_failure_action_continue_keeps_the_new_version():
    update = evolve(AUTOMATIC, failure_action=FailureAction.CONTINUE)
    world = start_site(FILES, update=update)
    begin_update(world, 2, update=update)
    crash_new_tasks(world, False)
    assert {world.program(task) for task in world.live()} == {"web:2"}


@given(st.lists(st.tuples(st.sampled_from([True, False, None]), st.booleans()), min_size=1, max_size=8))
def test_previous_version_never_returns_once_a_database_may_have_changed(releases):
    world, is_unchanged = start_site(SQLITE), True
    for version, (has_written, has_new_leader) in enumerate(releases, 2):
        begin_update(world, version)
        world.pass_time(10)
        if has_new_leader:
            world.new_leader()
        crash_new_tasks(world, has_written)
        is_unchanged = is_unchanged and has_written is False
        assert world.programs() == (["web:1"] if is_unchanged else [])
        assert not list_remaining_changes(world)
