"""Tests for failover of a volume whose node is lost. No task may run twice, and no written data may be deleted."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Create
from swarm.model.ids import NodeId
from swarm.model.objects import Node, Service
from swarm.model.specs import Replicated
from swarm.model.states import NodeState
from swarm.model.text.quantities import format_span
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.plan.requests.nodes import fence_node
from swarm.plan.volumes.explain import VolumeLoss, find_departed_node_problem, find_volume_loss
from swarm.plan.volumes.failover import (
    abandon_node_volumes,
    apply_failover_report,
    apply_quarantine_report,
    fail_over_to_node,
    list_volumes_only_on,
)
from swarm.plan.volumes.replication_planner import ReplicationPlanner
from swarm.plan.volumes.swap import preview_swap
from tests.plan.volumes.replication_world import ReplicationWorld, make_replicating_world
from tests.plan.volumes.world import database, make_node_description
from tests.plan.world import list_remaining_changes, service_progress


def make_world_with_stale_replica(nodes: str = "w1 w2", **rule: object) -> tuple[ReplicationWorld, str, str]:
    """Return a world whose database has a complete replica and has written more data since."""
    world, home, other = make_replicating_world(nodes, **rule)
    world.keep()
    world.tell_copies()
    world.pass_time(60)
    world.declare(database(image="2"))
    world.pass_time(10)
    assert world.where() == [home] and world.written["data"] > world.kept[other, "data", _get_newest_snapshot(world)]
    return world, home, other


def _get_newest_snapshot(world: ReplicationWorld) -> str:
    return world.volume().copies.kept[0].moment


def explain_loss(world: ReplicationWorld) -> VolumeLoss | None:
    service: Service = world.service("db")
    task = world.live("db")[-1]
    return find_volume_loss(world.store, service.spec, service.id, task.slot, world.now)


def test_fence_hints_identify_the_lost_node_after_a_server_with_its_hostname_has_joined() -> None:
    world, home, other = make_world_with_stale_replica()
    world.lose(home)
    world.go_on(240)
    world.commit(Create(Node(NodeId("new"), description=make_node_description(home))))
    hinted = explain_loss(world).advice.split("`")[1].removeprefix("swarm node fence ")
    (replaced,) = preview_swap(world.store, ["data"], NodeId(other)).volumes
    assert hinted == replaced.node == f"{home}/{home}"  # the hostname and the ID
    assert fence_node(world.store, hinted, world.now)[0].id == home


def test_lost_volume_fails_over_only_after_its_node_is_fenced() -> None:
    world, home, other = make_world_with_stale_replica()
    world.lose(home)
    world.go_on(240)
    assert world.error() == f"volume data is on {home}, which is down"
    assert explain_loss(world) == VolumeLoss(
        f"volume data is on {home}, which has been lost for 4 minutes; copy on {other}, 5 minutes old",
        f"bring node {home} back, which loses nothing; or, if it is powered off, run `swarm node fence {home}` to fail "
        "over to the copy, which loses the writes since that copy",
    )
    world.fence(home)
    world.go_on()
    assert world.where() == [other] == world.homes() and not world.problems and explain_loss(world) is None
    assert list_remaining_changes(world, [ReplicationPlanner()]) == []


def test_returning_node_keeps_its_newer_data_but_runs_no_task() -> None:
    world, home, other = make_world_with_stale_replica()
    newer = world.written["data"]
    world.lose(home)
    world.fence(home)
    world.go_on()
    world.set_node(home, state=NodeState.READY)
    world.go_on()
    (lost,) = world.volume().copies.lost
    assert lost.is_set_aside and lost.name.startswith("data.lost-") and world.disks[home, lost.name] == newer
    assert not world.disks.get((home, "data")) and world.where() == [other] and not world.problems
    world.pass_time(300)
    assert world.keep(), "it keeps the next copy"


def test_node_that_returns_before_failover_completes_stays_primary() -> None:
    world, home, other = make_world_with_stale_replica()
    world.lose(home)
    world.fence(home)
    world.pass_time(10)
    assert world.volume().copies.recovery is not None
    assert world.error() == f"volume data is lost, and is failing over to its copy on {other}"
    assert world.recover()
    world.set_node(home, state=NodeState.READY)
    world.pass_time(10)
    world.tell_recovery()
    world.go_on()
    assert world.where() == [home] == world.homes() and not world.problems and world.volume().copies.lost == ()


def test_on_loss_copy_fails_over_automatically_once_leases_expire() -> None:
    world, home, other = make_replicating_world(on_loss=FailoverPolicy.COPY)
    world.declare(evolve(database(image="2"), at_most_one=True))
    world.pass_time(10)
    world.keep()
    world.tell_copies()
    world.lose(home)
    world.go_on()
    assert world.homes() == [home]
    world.end_leases()
    world.go_on()
    assert world.where() == [other] and not world.problems


def test_on_loss_copy_without_leases_waits_for_a_fence() -> None:
    world, home, _ = make_world_with_stale_replica(on_loss=FailoverPolicy.COPY)
    world.lose(home)
    world.end_leases()
    world.go_on(600)
    assert world.homes() == [home] and world.volume().copies.recovery is None
    found = explain_loss(world)
    assert found is not None and "known to have stopped" in found.text and f"swarm node fence {home}" in found.advice


@pytest.mark.parametrize("is_removed", [False, True])
def test_removing_a_task_on_the_lost_node_does_not_allow_an_automatic_failover(is_removed: bool) -> None:
    world, home, other = make_world_with_stale_replica(on_loss=FailoverPolicy.COPY)
    world.set_node(home, state=NodeState.DOWN)  # The node is only partitioned, and its task has no lease.
    if is_removed:
        world.remove("db")
    else:
        world.scale(0, "db")
    world.go_on()
    protected = evolve(database(image="3"), at_most_one=True)
    (world.create if is_removed else world.declare)(protected)
    world.go_on()
    assert world.homes() == [home] and world.volume().copies.recovery is None
    world.fence(home)
    world.go_on()
    assert world.where() == [other] and not world.store.tasks_of_node(NodeId(home))


def test_removal_that_waits_for_the_lost_node_names_the_remedy() -> None:
    world, home, _ = make_world_with_stale_replica(on_loss=FailoverPolicy.COPY)
    id = world.service("db").id
    world.set_node(home, state=NodeState.DOWN)
    world.remove("db")
    world.go_on()
    assert f"swarm node fence {home}" in service_progress(world.store, id, world.now).blocked[0]
    world.fence(home)
    world.go_on()
    assert service_progress(world.store, id, world.now).removed


def test_volume_without_a_pending_task_does_not_fail_over() -> None:
    world, home, other = make_world_with_stale_replica()
    world.declare(evolve(world.service("db").spec, mode=Replicated(0)))
    world.pass_time(10)
    world.lose(home)
    world.fence(home)
    world.go_on()
    assert world.homes() == [home]
    world.scale(1, "db")
    world.go_on()
    assert world.where() == [other]


def test_volume_that_also_exists_on_another_node_does_not_fail_over() -> None:
    world, home, _ = make_world_with_stale_replica("w1 w2 w3")
    world.split_protected_volume()
    world.lose(home)
    world.fence(home)
    world.go_on()
    assert home in world.homes() and world.volume().copies.recovery is None


def test_each_kind_of_volume_loss_has_its_own_advice() -> None:
    world, home, other = make_world_with_stale_replica()
    world.lose(other)
    world.lose(home)
    found = explain_loss(world)
    assert found is not None and f"bring node {home} back" in found.advice and f"{other}, which is down" in found.advice
    world.fence(home)
    world.go_on()
    assert world.homes() == [home]
    world.set_node(other, state=NodeState.READY)
    found = explain_loss(world)
    assert found is not None and found.advice == ""
    world.go_on()
    assert world.where() == [other]
    world.lose(other)
    found = explain_loss(world)
    assert found is not None and found.text.endswith("no copy and no backup")
    assert "--home" not in found.advice and "--empty" in found.advice


@pytest.mark.parametrize("by_force", [True, False])
def test_only_forced_node_removal_abandons_its_data(by_force: bool) -> None:
    world, home, other = make_world_with_stale_replica()
    node, target = world.store.node(NodeId(home)), world.store.node(NodeId(other))
    assert node is not None and target is not None
    assert [volume.name for volume in list_volumes_only_on(world.store, node)] == ["data"]
    assert fail_over_to_node(world.store, world.volume(), target, world.now, world.ids) == ()
    if by_force:
        world.commit_all(abandon_node_volumes(world.store, node))
    world.remove_node(home)
    problem = find_departed_node_problem(world.store, world.volume())
    assert problem is not None and (f"swarm volume move data {other}" in problem.remedy) is not by_force
    world.go_on()
    assert world.where() == ([other] if by_force else [])
    if not by_force:
        found = explain_loss(world)
        assert found is not None and f"run `swarm volume move data {other}`" in found.advice
        world.commit_all(fail_over_to_node(world.store, world.volume(), target, world.now, world.ids))
        world.go_on()
        assert world.where() == [other]
    assert not world.problems


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(-1, "0 seconds"), (119, "119 seconds"), (240, "4 minutes"), (7200, "2 hours"), (2e5, "2 days")],
)
def test_duration_formatting(seconds: float, text: str) -> None:
    assert format_span(seconds) == text


def test_node_errors_are_recorded_and_unrelated_reports_are_ignored() -> None:
    world, home, other = make_world_with_stale_replica()
    world.lose(home)
    world.fence(home)
    world.pass_time(10)
    world.commit_all(
        apply_failover_report(world.store, _get_newest_snapshot(world), NodeId(other), world.now, "no space left")
    )
    recovery = world.volume().copies.recovery
    assert recovery is not None and recovery.error == "no space left"
    world.go_on()
    assert apply_quarantine_report(world.store, "unknown", NodeId(home), "x") == ()
    assert apply_quarantine_report(world.store, "data", NodeId(other), "x") == ()
    world.commit_all(apply_quarantine_report(world.store, "data", NodeId(home), "", "it is used"))
    assert [(lost.error, lost.is_set_aside) for lost in world.volume().copies.lost] == [("it is used", False)]
    world.commit_all(apply_quarantine_report(world.store, "data", NodeId(home), ""))
    assert world.volume().copies.lost == (), "it had nothing"


NODES = ("w1", "w2", "w3")
STEPS = (
    *((what, node) for node in NODES for what in ("off", "off", "cut off", "fence", "return", "return")),
    *(("move", node) for node in NODES),
    *(("image", image) for image in "12"),
    *(("scale", replicas) for replicas in "01"),
    *(("tell", keep) for keep in ("", "again")),
    *(("pass", seconds) for seconds in ("1", "30", "300")),
    *(("go on", seconds) for seconds in ("1", "5", "30", "30", "300")),
    *((what, "") for what in ("leader", "keep", "recover", "lose answers", "leases")),
)


@settings(max_examples=200, deadline=None)
@given(st.lists(st.sampled_from(STEPS), min_size=5, max_size=30), st.sampled_from(FailoverPolicy))
def test_any_event_sequence_leaves_one_primary_and_deletes_no_data(
    steps: list[tuple[str, str]], on_loss: FailoverPolicy
) -> None:
    """The world fails the test if two tasks write at the same time, and records any task that starts without the
    expected data.
    """
    world, _, _ = make_replicating_world("w1 w2 w3", on_loss=on_loss)
    has_leases = on_loss is FailoverPolicy.COPY
    world.declare(evolve(database(), at_most_one=has_leases))
    world.pass_time(10)
    everything = set[str]()
    for what, one in steps:
        match what:
            case "off":
                world.lose(one)
            case "cut off":
                world.set_node(one, state=NodeState.DOWN)
            case "fence" if one in world.off:
                world.fence(one)
            case "return":
                world.set_node(one, state=NodeState.READY)
            case "move" if len(world.homes()) == 1 and world.volume().move is None and world.homes() != [one]:
                world.move("data", one)
            case "image":
                world.declare(evolve(database(image=one), at_most_one=has_leases, mode=world.service("db").spec.mode))
            case "scale":
                world.declare(evolve(world.service("db").spec, mode=Replicated(int(one))))
            case "leader":
                world.new_leader()
            case "keep":
                world.keep()
            case "recover":
                world.recover()
            case "leases":
                world.end_leases()
            case "tell":
                world.tell_copies(keep=bool(one))
                world.tell_recovery(keep=bool(one))
            case "lose answers":
                world.made.clear()
                world.used.clear()
                world.aside.clear()
            case "pass":
                world.pass_time(float(one))
            case "go on":
                world.copy()
                world.tell()
                world.keep()
                world.tell_copies()
                world.go_on(float(one))
        everything |= world.written["data"]
    for node in NODES:
        world.set_node(node, state=NodeState.READY)
    world.scale(1, "db")
    for _ in range(6):
        world.finish(2)
        world.go_on()
    assert world.problems == [] and len(world.where()) == 1 == len(world.homes())
    assert everything <= {id for data in world.disks.values() for id in data}, "nothing that was written is deleted"


@pytest.mark.parametrize("count", [1, 2])
def test_replica_missing_from_its_node_is_forgotten(count: int) -> None:
    """The next replica is used instead, or `svc why` reports that there is none."""
    world, home, _ = make_replicating_world("w1 w2 w3", count=count)
    for _ in range(count):
        world.keep()
        world.tell_copies()
        world.pass_time(1)
    newest, *older = world.volume().copies.kept
    world.lose(home)
    world.fence(home)
    world.pass_time(10)
    world.commit_all(
        apply_failover_report(world.store, newest.moment, newest.node_id, world.now, "deleted", is_gone=True)
    )
    world.go_on()
    if older:
        assert world.where() == [older[0].hostname] and not world.problems
    else:
        found = explain_loss(world)
        assert world.homes() == [home] and found is not None and found.text.endswith("no copy and no backup")
