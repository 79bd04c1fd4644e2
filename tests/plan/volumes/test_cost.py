"""Tests that the leader's work on one volume does not grow with the number of other volumes."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.specs import Replicated
from swarm.model.states import NodeState
from swarm.model.volumes import mounts
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.consumers import find_active_consumers
from swarm.plan.volumes.planner import VOLUME_KEY_PREFIX, VolumesMemory, VolumesPlanner
from tests.plan.volumes.marker_world import MarkerWorld
from tests.plan.volumes.world import database


def count_expansions(monkeypatch, services, replicas):
    world = MarkerWorld()
    for name in "abcdef"[:services]:
        world.create(database(name, "{{.Service.Name}}-{{ .Task.Slot }}", mode=Replicated(replicas)))
    world.run()
    calls, expand = [], mounts.expand_template
    with monkeypatch.context() as patch:
        patch.setattr(
            mounts, "expand_template", lambda *args, **options: calls.append(args) or expand(*args, **options)
        )
        VolumesPlanner().plan(world.store, [VOLUME_KEY_PREFIX + "a-2"], VolumesMemory(), world.now, world.ids)
    return len(calls)


def test_reconciling_a_per_slot_volume_ignores_other_slots_and_services(monkeypatch):
    assert 0 < count_expansions(monkeypatch, 1, 2) == count_expansions(monkeypatch, 4, 8)


@pytest.mark.parametrize(
    ("source", "name", "slots"),
    [
        ("pg17{{.Task.Slot}}0", "pg17110", [11]),
        ("d-{{.Task.Slot}}", "d-1", [1]),
        ("{{.Service.Name}}-7", "db-7", range(1, 12)),
        ('{{join "-" .Service.Name .Task.Slot}}', "db-10", [10]),
        ('{{if eq .Task.Slot "3"}}first{{else}}later{{end}}', "first", [3]),
    ],
)
def test_tasks_of_a_volume_are_found_whatever_its_placeholders(source, name, slots):
    world = MarkerWorld("w1")
    world.create(database(source=source, mode=Replicated(11)))
    world.run()
    assert [task.slot for task in find_active_consumers(world.store, name)] == list(slots)
    assert find_consumer_services(world.store, name) == [world.service("db")]


def test_node_event_reconciles_only_the_volumes_of_that_node():
    world = MarkerWorld()
    world.start_on("w1")
    world.start_on("w2", database("other", "more"))
    planner, memory, node = VolumesPlanner(), VolumesMemory(), world.store.node("w2")
    down = evolve(node, status=evolve(node.status, state=NodeState.DOWN))
    event = Event(kind=Kind.NODE, before=node, after=down)
    plan = planner.plan(world.store, list(planner.dirty(event, memory)), memory, world.now, world.ids)
    assert plan.again == (VOLUME_KEY_PREFIX + "more",)
