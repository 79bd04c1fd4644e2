"""`swarm log` in words."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.changes import Create, Delete, Kind
from swarm.model.events import Event
from swarm.model.objects import Volume
from swarm.plan.log_descriptions import describe_entry
from tests.plan.world import World, spec


def test_each_step_of_a_task_is_told_with_its_reason() -> None:
    world = World("a")
    lines: list[str] = []
    listen = world.rehearsal.listener
    assert listen is not None

    def both(events: Sequence[Event]) -> None:
        listen(events)
        lines.extend(describe_entry(world.store, events, world.now))

    world.rehearsal.listener = both
    world.create(spec())
    world.run()
    world.remove()
    world.run()
    assert lines[:2] == ["service web create", "task web.1 made: one of the 1 replicas that were asked for"]
    assert lines[2] == "task web.1 goes to a: placed on a" and "task web.1 is running" in lines
    assert "service web remove" in lines and "task web.1 shall be remove: its service was removed" in lines
    assert lines[-1].startswith("task ") and lines[-1].endswith("forgotten")


def test_what_has_no_event_is_named_and_so_is_what_a_task_waits_for() -> None:
    world, lines = World(), list[str]()
    world.checks.append(lambda world, event: lines.extend(describe_entry(world.store, [event], world.now)))
    world.commit(Create(Volume("data")))
    world.commit(Delete(Kind.VOLUME, "data"))
    assert lines == ["volume data changed", "volume data removed"]
    world.create(spec())
    world.run()
    (task,) = world.live()
    world.report(task.id, task.status.state, error="still no node")
    assert lines[-2:] == ["task web.1 is pending: no suitable node", "task web.1 waits: still no node"]
