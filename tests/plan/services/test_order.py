"""Tests that a task with exclusive data ends before its successor starts, and that neither waits forever."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.objects import Task
from swarm.model.specs import Global, Mount, Replicated, ServiceMode, UpdateConfig
from swarm.model.states import Availability, NodeState, TaskState, UpdateState, Writers
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.writers import WriterConflict, WriterConflictKind
from tests.plan.volumes.test_writer_checks import BIND, NAMED, START_FIRST, STORAGE, report_content, run, server
from tests.plan.volumes.world import World
from tests.plan.world import service_progress

SHARE = evolve(NAMED, driver_options={"type": "nfs"}, writers=Writers.ONE)


def hold_back(world: World, task: Task, other: Task) -> None:
    conflict = WriterConflict(WriterConflictKind.WAITS_FOR_TASK, other.id)
    world.report(task.id, TaskState.STARTING, error="another server runs", writer_conflict=conflict)
    world.settle()


def list_writers(world: World) -> list[str]:
    return [task.id for task in world.tasks("db") if task.status.state is TaskState.RUNNING]


@STORAGE
def test_update_and_rollback_of_a_database_stop_first(mount: Mount | None) -> None:
    world = run(evolve(server(mount), rollback=START_FIRST), nodes="a")  # the world fails if two tasks overlap
    world.declare(evolve(server(mount, image="db:2"), update=START_FIRST, rollback=START_FIRST))
    world.pass_time(60)
    assert world.programs("db") == ["db:2"] and "stop-first" in str(world.tasks("db")[0].reason)
    world.roll_back("db")
    world.pass_time(60)
    assert world.programs("db") == ["db:1"]


@pytest.mark.parametrize("mode", [Replicated(1), Global()])
@pytest.mark.parametrize("source", ["report", "gate"])
def test_update_becomes_stop_first_midway(source: str, mode: ServiceMode) -> None:
    world = run(evolve(server(), mode=mode), None, "a")
    world.declare(evolve(server(env=("A=b",)), update=START_FIRST, mode=mode))
    world.settle()
    old, new = world.live("db")
    world.report(new.id, TaskState.STARTING)
    world.settle()
    if source == "gate":
        hold_back(world, new, old)
    else:
        report_content(world)
        world.settle()
    assert not world.task(old.id).is_live
    world.pass_time(60)
    assert world.update_state("db") is UpdateState.COMPLETED


def test_replica_that_the_gate_holds_back_is_reported_as_stalled() -> None:
    world = run(server(), DirectoryContent.UNKNOWN, "a")
    world.scale(2, "db")
    world.settle()
    first, second = world.live("db")
    hold_back(world, second, first)
    assert world.task(first.id).is_live
    assert "another server runs" in service_progress(world.store, first.service_id, world.now).hopeless


def test_drain_never_overlaps_writers_of_a_network_share() -> None:
    world = run(server(SHARE), None, "a")
    (old,) = world.running("db")
    world.stubborn.add(old.id)
    world.set_node("a", availability=Availability.DRAIN)
    world.pass_time(600)
    assert world.task(old.id).is_live, "its successor has no node yet"
    world.add_node("b")
    world.pass_time(600)
    assert not world.task(old.id).is_live and list_writers(world) == [old.id]
    world.stubborn.clear()
    world.pass_time(5)
    assert world.where() == ["b"]


def test_lost_writer_of_a_network_share_is_still_replaced() -> None:
    world = run(server(SHARE), None, "a")
    world.add_node("b")
    world.set_node("a", state=NodeState.DOWN)
    world.pass_time(600)
    assert world.where() == ["b"]


def test_global_task_is_ordered_by_its_own_nodes_report() -> None:
    world = run(evolve(server(BIND), mode=Global()), None, "a b")
    first, second = world.running("db")
    record = DataMount(first.node_id, DataMountKind.BIND, BIND.source, "db", first.slot, "/d", DirectoryContent.REDIS)
    world.commit(Create(evolve(record, service_id=first.service_id, is_in_use=True)))
    world.declare(evolve(server(BIND, env=("A=b",)), mode=Global(), update=evolve(START_FIRST, parallelism=0)))
    world.settle()
    assert not world.task(first.id).is_live and world.task(second.id).is_live


def test_crashing_replacements_of_a_canceled_drain_stop_no_stateless_task() -> None:
    update = UpdateConfig(delay_s=100)
    world = run(evolve(server(None, 4), update=update), None, nodes="a")
    world.add_node("b")
    world.declare(evolve(server(None, 4, image="db:2"), update=update))
    world.pass_time(10)
    world.broken.add("db:2")
    for availability in (Availability.DRAIN, Availability.ACTIVE):
        world.set_node("a", availability=availability)
        world.pass_time(2)
    assert len(world.running("db")) == 4
