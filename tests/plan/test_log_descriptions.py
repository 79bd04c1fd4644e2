"""Tests for the text that `swarm log` prints."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.changes import Create, Delete, Kind
from swarm.model.events import Event
from swarm.model.objects import Volume
from swarm.plan.log_descriptions import describe_log_entry
from tests.plan.world import World, spec


def test_each_task_transition_is_described_with_its_reason() -> None:
    world = World("a")
    lines: list[str] = []
    listen = world.rehearsal.listener
    assert listen is not None

    def both(events: Sequence[Event]) -> None:
        listen(events)
        lines.extend(describe_log_entry(world.store, events, world.now))

    world.rehearsal.listener = both
    world.create(spec())
    world.run()
    world.remove()
    world.run()
    assert lines[:2] == ["service web create", "task web.1 created: one of 1 desired replicas"]
    assert lines[2] == "task web.1 assigned to a: placed on a" and "task web.1 is running" in lines
    assert "service web remove" in lines and "task web.1 desired state set to remove: the service was removed" in lines
    assert lines[-1].startswith("task ") and lines[-1].endswith(" deleted")


def test_changes_without_events_and_task_wait_reasons_are_described() -> None:
    world, lines = World(), list[str]()
    world.checks.append(lambda world, event: lines.extend(describe_log_entry(world.store, [event], world.now)))
    world.commit(Create(Volume("data")))
    world.commit(Delete(Kind.VOLUME, "data"))
    assert lines == ["volume data changed", "volume data removed"]
    world.create(spec())
    world.run()
    (task,) = world.live()
    world.report(task.id, task.status.state, error="still no node")
    assert lines[-2:] == ["task web.1 is pending: no suitable node", "task web.1 is waiting: still no node"]
