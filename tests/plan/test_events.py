"""Tests for turning store changes into cluster events that say what happened, who did it, and why."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.events import Event
from swarm.model.ids import FileNumber, Instant, NodeId
from swarm.model.limited_tokens import LimitedToken
from swarm.model.objects import ClusterFile, ExecRecord, JoinTokens, ManagerLock, Network
from swarm.model.specs import ClusterSettings, Replicated, ReplicatedJob, UpdateConfig
from swarm.model.states import Availability, FailureAction, FileKind, NodeState, Role
from swarm.plan.cluster_events import EVENT_KINDS, ClusterEvent, build_events, reconstruct_events
from tests.plan.world import World, spec


def record_events(world: World) -> list[ClusterEvent]:
    """Return a list that collects all cluster events from now on."""
    seen: list[ClusterEvent] = []

    def look(world: World, event: Event) -> None:
        found = list(build_events(world.store, [event], world.now))
        assert not found or event.kind in EVENT_KINDS
        seen.extend(found)

    world.checks.append(look)
    return seen


def drain_event_lines(events: list[ClusterEvent]) -> list[str]:
    """Format each event as one line, then clear the list of events."""
    lines = [f"{event.subject} {event.name} {event.action}: {event.text}" for event in events]
    events.clear()
    return lines


def test_service_and_task_lifecycle_events() -> None:
    world = World("m a")
    seen = record_events(world)
    world.create(spec(replicas=1))
    assert drain_event_lines(seen) == ["service web create: "]
    world.run()
    assert drain_event_lines(seen) == ["task web.1 start: "]
    world.scale(0)
    (scaled,) = seen
    assert (scaled.by, scaled.text) == ("m", "replicas 1 to 0")
    assert scaled.attributes == {"replicas.old": "1", "replicas.new": "0"}
    assert scaled.index == world.store.version
    world.touch()
    world.run()
    assert drain_event_lines(seen)[1].startswith("task web.1 stop: ")
    world.remove()
    assert drain_event_lines(seen) == ["service web remove: "]


def test_job_task_in_slot_zero_is_named_by_its_slot() -> None:
    """The task used to be named `job.a`, like a task of a global service, and no other code recognized that name."""
    world = World("a")
    seen = record_events(world)
    world.create(spec("job", mode=ReplicatedJob(1, 1)))
    world.run()
    assert "task job.0 start: " in drain_event_lines(seen)


def test_failed_update_emits_failure_and_rollback_events() -> None:
    world = World("m a b")
    careful = UpdateConfig(failure_action=FailureAction.ROLLBACK)
    world.create(spec(update=careful))
    world.run()
    seen = record_events(world)
    world.broken.add("2")
    world.declare(spec(update=careful, version="2"))
    world.pass_time(60)
    failed = next(event for event in seen if event.subject == "task" and event.action == "fail")
    assert (failed.text, failed.attributes["exitCode"]) == ("exit code 1", "1")
    back = [event for event in seen if event.attributes.get("updatestate.new") == "rollback_started"]
    assert [event.by for event in back] == ["managers"]


def test_node_network_and_cluster_events() -> None:
    world = World("m a")
    seen = record_events(world)
    world.set_node("a", availability=Availability.DRAIN)
    assert seen[0].attributes == {"availability.old": "active", "availability.new": "drain"}
    seen.clear()
    world.set_node("a", state=NodeState.DOWN)
    world.label_node("a", disk="ssd", zone="b")
    world.label_node("a", disk="ssd", zone="b")
    world.label_node("a")
    assert drain_event_lines(seen) == [
        "node a update: ",
        "node a update: labels disk=ssd, zone=b",
        "node a update: no labels",
    ]
    world.remove_node("a")
    assert drain_event_lines(seen) == ["node a remove: "]
    network = Network("backend", 1, "10.64.0.0/16", created_at=world.now)
    world.commit(Create(network))
    world.commit(Delete(Kind.NETWORK, network.id))
    assert drain_event_lines(seen) == ["network backend create: ", "network backend remove: "]
    cluster = world.store.cluster
    assert cluster is not None
    world.commit(Update(evolve(cluster, tokens=JoinTokens("new", ""))))
    (rotated,) = seen
    assert rotated.text == "worker join token" and "new" not in str(rotated.attributes)


def test_cluster_event_names_changed_fields_without_revealing_secrets() -> None:
    world = World("m")
    seen = record_events(world)

    def text(**fields: Any) -> str:
        cluster = world.store.cluster
        assert cluster is not None
        world.commit(Update(evolve(cluster, **fields)))
        return ", ".join(event.text for event in [seen.pop() for _ in list(seen)])

    assert text(removed_nodes={"a": 1.0}) == ""  # the removal has an event of its own
    assert text(settings=ClusterSettings(replace_after_s=60.0)) == "settings"
    assert text(tokens=JoinTokens("w", "m")) == "worker join token, manager join token"
    assert text(root_certificate=b"new", lock=ManagerLock(1, b"secret")) == "certificate authority, manager autolock"
    limited = LimitedToken("t", Role.WORKER, "hash", Instant(9.0), 1)
    assert text(limited_tokens=(limited,)) == "", "a join has used one"
    assert text(limited_tokens=(), changed_at=Instant(5.0), changed_by="m") == "limited tokens"


def test_past_events_include_existing_networks_and_secrets() -> None:
    world = World("m")
    world.pass_time(10)
    since = world.now
    world.commit(Create(Network("backend", 1, "10.64.0.0/16", created_at=since)))
    first = ClusterFile(FileKind.SECRET, "key", FileNumber(1), b"old", created_at=since, first_at=since)
    later = Instant(since + 5)
    world.commit(Create(first), Create(evolve(first, number=FileNumber(2), data=b"new", created_at=later)))
    assert drain_event_lines(reconstruct_events(world.store, since)) == [
        "network backend create: ",
        "secret key create: ",
        "secret key update: ",
    ]
    assert drain_event_lines(reconstruct_events(world.store, later)) == ["secret key update: "]


def test_past_events_include_service_creation_and_updates() -> None:
    world = World("m")
    world.create(spec())
    world.pass_time(10)
    since = world.now
    world.declare(evolve(world.service().spec, mode=Replicated(3)))
    assert drain_event_lines(reconstruct_events(world.store, since)) == ["service web update: replicas 1 to 3"]
    assert drain_event_lines(reconstruct_events(world.store, Instant(0.0)))[-2:] == [
        "service web create: ",
        "service web update: replicas 1 to 3",
    ]


def test_secret_emits_create_update_and_remove_with_its_last_version() -> None:
    world = World("m")
    seen = record_events(world)
    first = ClusterFile(FileKind.SECRET, "key", FileNumber(1), b"1", created_at=world.now, first_at=world.now)
    second = evolve(first, number=FileNumber(2), created_at=Instant(world.now + 1))
    world.commit(Create(first))
    world.commit(Create(second))
    assert drain_event_lines(seen) == ["secret key create: ", "secret key update: version 2"]
    world.commit(Delete(Kind.FILE, first.id))
    assert drain_event_lines(seen) == []
    world.commit(Delete(Kind.FILE, second.id))
    assert drain_event_lines(seen) == ["secret key remove: "]


def test_exec_emits_an_event_with_its_command() -> None:
    world = World("m")
    world.create(spec())
    world.run()
    seen = record_events(world)
    world.commit(Update(evolve(world.running()[0], last_program=ExecRecord(world.now, NodeId("m"), "sh -c date"))))
    assert [event.by for event in seen] == ["m"] and drain_event_lines(seen) == ["task web.1 exec: sh -c date"]
