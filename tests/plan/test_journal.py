"""Tests for the journal of recent events, and for readers that resume from a position."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from attrs import evolve

from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.ids import Instant, NodeId, TaskId, Version
from swarm.model.objects import Network
from swarm.model.specs import NodeDescription
from swarm.model.states import Availability
from swarm.model.store.store import Store
from swarm.plan import journal
from swarm.plan.journal import START_POSITION, Journal, get_event_position
from swarm.plan.requests.transactions import set_change_authors
from tests.plan.world import World, spec


class Log:
    """A recording of a world's log entries, which other stores can replay."""

    def __init__(self, world: World) -> None:
        self.entries: list[tuple[Sequence[Transaction], Version]] = []
        apply = world.store.apply

        def remembered(groups: Sequence[Transaction], index: Version) -> object:
            self.entries.append((groups, index))
            return apply(groups, index)

        world.rehearsal.store = _RecordingStore(world.store, remembered)  # type: ignore[assignment]

    def replayed(self, after: int = 0, store: Store | None = None) -> tuple[Store, Journal]:
        store, kept = store or Store(), Journal(Version(after))
        for groups, index in self.entries:
            if index > store.version:
                _, changes = store.apply(groups, index)
                kept.record(store, groups, changes, index)
        return store, kept


class _RecordingStore:
    def __init__(self, store: Store, apply: object) -> None:
        self._store, self.apply = store, apply

    def __getattr__(self, name: str) -> object:
        return getattr(self._store, name)


def run_sample_scenario() -> tuple[World, Log]:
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
    _, log = run_sample_scenario()
    (_, first), (_, second) = log.replayed(), log.replayed()
    events = first.list_after(START_POSITION)
    assert events == second.list_after(START_POSITION) and first.has_all_events_after(START_POSITION)
    assert [event.action for event in events if event.subject == "task"] == ["start", "start", "stop"]
    positions = [get_event_position(event) for event in events]
    assert positions == sorted(set(positions))
    for number, position in enumerate(positions):
        assert first.list_after(position) == events[number + 1 :]
    assert first.newest == positions[-1]


def test_removals_and_node_changes_are_attributed_to_the_operator() -> None:
    world, log = run_sample_scenario()
    now = Instant(world.now + 5)
    node = world.store.node(NodeId("a"))
    assert node is not None
    drained = evolve(node, spec=evolve(node.spec, availability=Availability.DRAIN))
    world.commit(*set_change_authors(world.store, (Update(drained),), NodeId("m"), now))
    world.commit(Create(Network("backend", 1, "10.64.0.0/16", created_at=now)))
    later = Instant(now + 5)
    world.commit(*set_change_authors(world.store, (Delete(Kind.NETWORK, "backend"),), NodeId("m"), later))
    _, kept = log.replayed()
    drain, _, removal = kept.list_after(START_POSITION)[-3:]
    assert (drain.subject, drain.by, drain.at) == ("node", "m", now)
    assert (removal.action, removal.by, removal.at) == ("remove", "m", later)


def test_after_a_snapshot_older_events_come_from_the_store() -> None:
    world, log = run_sample_scenario()
    since, half = world.now, len(log.entries)
    old = Store()
    for groups, index in log.entries:
        old.apply(groups, index)
    world.scale(3)
    world.run()
    store, kept = log.replayed(after=old.version, store=old)
    assert len(log.entries) > half and not kept.has_all_events_after(START_POSITION)
    assert kept.has_all_events_after((old.version, 0))
    told = kept.list_since(store, Instant(0.0))
    assert [event.at for event in told] == sorted(event.at for event in told)
    notes = [event.text for event in told if event.subject == "service"]
    assert notes == ["", "replicas 2 to 1", "replicas 1 to 3"], "each change comes once"
    assert "" not in [event.text for event in kept.list_since(store, since) if event.subject == "service"]


def test_task_events_do_not_evict_operator_events(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "JOURNAL_EVENTS_MAX", 4)
    world = World()
    log = Log(world)
    world.add_node("m")
    world.create(spec(replicas=9))
    world.run()
    _, kept = log.replayed()
    events = kept.list_after(START_POSITION)
    assert [event.action for event in events if event.subject != "task"] == ["create"] * 2
    assert len([event for event in events if event.subject == "task"]) == 4
    assert not kept.has_all_events_after(START_POSITION) and kept.has_all_events_after(get_event_position(events[-1]))
    assert TaskId(events[-1].id)


def test_node_described_after_its_creation_is_listed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "JOURNAL_EVENTS_MAX", 4)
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
    assert not kept.has_all_events_after(START_POSITION)
    for events in (kept.list_since(store, Instant(0.0)), kept.list_latest(store, 4)):
        assert [event.name for event in events if event.subject == "node"] == ["m", "late"]


def test_latest_events_include_task_and_other_events() -> None:
    _, log = run_sample_scenario()
    store, kept = log.replayed()
    events = kept.list_latest(store, 2)
    assert [event.subject for event in events].count("task") == 2 == len(events) - 2
    assert {get_event_position(event) for event in events} <= {
        get_event_position(event) for event in kept.list_after(START_POSITION)
    }


def test_a_journal_without_events_has_the_position_of_its_snapshot() -> None:
    kept = Journal(Version(7))
    assert kept.newest == (7, 0) and kept.has_all_events_after(kept.newest)
