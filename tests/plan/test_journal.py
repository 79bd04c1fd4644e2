"""The latest events, and readers that continue at a position."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from attrs import evolve

from swarm.model.changes import Create, Delete, Group, Kind, Update
from swarm.model.ids import Instant, NodeId, TaskId, Version
from swarm.model.objects import Network
from swarm.model.specs import NodeDescription
from swarm.model.states import Availability
from swarm.model.store.store import Store
from swarm.plan import journal
from swarm.plan.journal import BEGINNING, Journal, position_of
from swarm.plan.requests.transactions import signed
from tests.plan.world import World, spec


class Log:
    """A world's log, for stores that replay it."""

    def __init__(self, world: World) -> None:
        self.entries: list[tuple[Sequence[Group], Version]] = []
        apply = world.store.apply

        def remembered(groups: Sequence[Group], index: Version) -> object:
            self.entries.append((groups, index))
            return apply(groups, index)

        world.rehearsal.store = _Remembering(world.store, remembered)  # type: ignore[assignment]

    def replayed(self, after: int = 0, store: Store | None = None) -> tuple[Store, Journal]:
        store, kept = store or Store(), Journal(Version(after))
        for groups, index in self.entries:
            if index > store.version:
                _, changes = store.apply(groups, index)
                kept.record(store, groups, changes, index)
        return store, kept


class _Remembering:
    def __init__(self, store: Store, apply: object) -> None:
        self._store, self.apply = store, apply

    def __getattr__(self, name: str) -> object:
        return getattr(self._store, name)


def played() -> tuple[World, Log]:
    world = World()
    log = Log(world)
    world.add_node("m")
    world.add_node("a")
    world.create(spec(replicas=2))
    world.run()
    world.pass_time(10)
    world.scale(1)
    world.run()
    return world, log


def test_every_replay_gives_the_same_events_at_the_same_positions() -> None:
    _, log = played()
    (_, first), (_, second) = log.replayed(), log.replayed()
    events = first.after(BEGINNING)
    assert events == second.after(BEGINNING) and first.has_all_after(BEGINNING)
    assert [event.action for event in events if event.subject == "task"] == ["start", "start", "stop"]
    positions = [position_of(event) for event in events]
    assert positions == sorted(set(positions))
    for number, position in enumerate(positions):
        assert first.after(position) == events[number + 1 :]
    assert first.newest == positions[-1]


def test_operators_sign_removals_and_changes_of_nodes() -> None:
    world, log = played()
    now = Instant(world.now + 5)
    node = world.store.node(NodeId("a"))
    assert node is not None
    drained = evolve(node, spec=evolve(node.spec, availability=Availability.DRAIN))
    world.commit(*signed(world.store, (Update(drained),), NodeId("m"), now))
    world.commit(Create(Network("backend", 1, "10.64.0.0/16", created_at=now)))
    later = Instant(now + 5)
    world.commit(*signed(world.store, (Delete(Kind.NETWORK, "backend"),), NodeId("m"), later))
    _, kept = log.replayed()
    drain, _, removal = kept.after(BEGINNING)[-3:]
    assert (drain.subject, drain.by, drain.at) == ("node", "m", now)
    assert (removal.action, removal.by, removal.at) == ("remove", "m", later)


def test_after_a_snapshot_older_events_come_from_the_store() -> None:
    world, log = played()
    since, half = world.now, len(log.entries)
    old = Store()
    for groups, index in log.entries:
        old.apply(groups, index)
    world.scale(3)
    world.run()
    store, kept = log.replayed(after=old.version, store=old)
    assert len(log.entries) > half and not kept.has_all_after(BEGINNING)
    assert kept.has_all_after((old.version, 0))
    told = kept.since(store, Instant(0.0))
    assert [event.at for event in told] == sorted(event.at for event in told)
    notes = [event.text for event in told if event.subject == "service"]
    assert notes == ["", "replicas 2 to 1", "replicas 1 to 3"], "each change comes once"
    assert "" not in [event.text for event in kept.since(store, since) if event.subject == "service"]


def test_tasks_do_not_push_out_what_operators_did(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "EVENTS_MAX", 4)
    world = World()
    log = Log(world)
    world.add_node("m")
    world.create(spec(replicas=9))
    world.run()
    _, kept = log.replayed()
    events = kept.after(BEGINNING)
    assert [event.action for event in events if event.subject != "task"] == ["create"] * 2
    assert len([event for event in events if event.subject == "task"]) == 4
    assert not kept.has_all_after(BEGINNING) and kept.has_all_after(position_of(events[-1]))
    assert TaskId(events[-1].id)


def test_a_node_that_is_announced_later_than_created_comes_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "EVENTS_MAX", 4)
    world = World()
    log = Log(world)
    world.add_node("m")
    node = world.store.node(NodeId("m"))
    assert node is not None
    world.commit(Create(evolve(node, id=NodeId("late"), description=NodeDescription(), created_at=world.now)))
    told = NodeDescription(hostname="late")
    late = world.store.node(NodeId("late"))
    assert late is not None
    world.commit(Update(evolve(late, description=told, changed_at=Instant(world.now + 1))))
    world.create(spec(replicas=9))
    world.run()
    store, kept = log.replayed()
    assert not kept.has_all_after(BEGINNING)
    for events in (kept.since(store, Instant(0.0)), kept.latest(store, 4)):
        assert [event.name for event in events if event.subject == "node"] == ["m", "late"]


def test_the_latest_events_have_some_of_both_kinds() -> None:
    _, log = played()
    store, kept = log.replayed()
    events = kept.latest(store, 2)
    assert [event.subject for event in events].count("task") == 2 == len(events) - 2
    assert {position_of(event) for event in events} <= {position_of(event) for event in kept.after(BEGINNING)}


def test_a_journal_without_events_has_the_position_of_its_snapshot() -> None:
    kept = Journal(Version(7))
    assert kept.newest == (7, 0) and kept.has_all_after(kept.newest)
