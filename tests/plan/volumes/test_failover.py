"""What becomes of a volume whose node is lost: nothing runs twice, and nothing that was written is deleted."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.ids import NodeId
from swarm.model.objects import Service
from swarm.model.specs import Replicated
from swarm.model.states import NodeState
from swarm.model.volumes.replicas import OnLoss
from swarm.plan.volumes.explain import Loss, find_departure_problem, loss_of, span
from swarm.plan.volumes.failover import apply_failover_report, fail_over_to, given_up, only_on, set_aside
from swarm.plan.volumes.replication_planner import CopiesPlanner
from tests.plan.volumes.replication_world import CopyingWorld, copying
from tests.plan.volumes.world import database
from tests.plan.world import nothing_to_do, service_progress


def copied(nodes: str = "w1 w2", **rule: object) -> tuple[CopyingWorld, str, str]:
    """A world whose database has a whole copy, and has written something since then."""
    world, home, other = copying(nodes, **rule)
    world.keep()
    world.tell_copies()
    world.pass_time(60)
    world.declare(database(image="2"))
    world.pass_time(10)
    assert world.where() == [home] and world.written["data"] > world.kept[other, "data", _moment(world)]
    return world, home, other


def _moment(world: CopyingWorld) -> str:
    return world.volume().copies.kept[0].moment


def why(world: CopyingWorld) -> Loss | None:
    service: Service = world.service("db")
    task = world.live("db")[-1]
    return loss_of(world.store, service.spec, service.id, task.slot, world.now)


def test_a_lost_volume_waits_for_a_word() -> None:
    world, home, other = copied()
    world.lose(home)
    world.go_on(240)
    assert world.error() == f"volume data is on {home}, which is down"
    assert why(world) == Loss(
        f"volume data is on {home}, which has been lost for 4 min; newest copy: {other}, 5 min old",
        f"bring node {home} back; or, if it is off, run `swarm node fence {home}`, and it starts from the copy",
    )
    world.fence(home)
    world.go_on()
    assert world.where() == [other] == world.homes() and not world.problems and why(world) is None
    assert nothing_to_do(world, [CopiesPlanner()]) == []


def test_a_node_that_comes_back_keeps_its_newer_data_and_no_task() -> None:
    world, home, other = copied()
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


def test_a_node_that_comes_back_before_the_copy_is_in_place_goes_on() -> None:
    world, home, other = copied()
    world.lose(home)
    world.fence(home)
    world.pass_time(10)
    assert world.volume().copies.recovery is not None
    assert world.error() == f"volume data is lost, and its copy on {other} takes its place"
    assert world.recover()
    world.set_node(home, state=NodeState.READY)
    world.pass_time(10)
    world.tell_recovery()
    world.go_on()
    assert world.where() == [home] == world.homes() and not world.problems and world.volume().copies.lost == ()


def test_with_on_loss_copy_it_starts_by_itself_once_its_tasks_have_surely_ended() -> None:
    world, home, other = copying(on_loss=OnLoss.COPY)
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


def test_without_leases_on_loss_copy_waits_for_a_word_too() -> None:
    world, home, _ = copied(on_loss=OnLoss.COPY)
    world.lose(home)
    world.end_leases()
    world.go_on(600)
    assert world.homes() == [home] and world.volume().copies.recovery is None
    found = why(world)
    assert found is not None and "surely ended" in found.text and f"swarm node fence {home}" in found.advice


@pytest.mark.parametrize("is_removed", [False, True])
def test_removing_a_task_on_the_lost_node_does_not_allow_an_automatic_failover(is_removed: bool) -> None:
    world, home, other = copied(on_loss=OnLoss.COPY)
    world.set_node(home, state=NodeState.DOWN)  # it is only cut off, and its task has no lease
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
    world, home, _ = copied(on_loss=OnLoss.COPY)
    id = world.service("db").id
    world.set_node(home, state=NodeState.DOWN)
    world.remove("db")
    world.go_on()
    assert f"swarm node fence {home}" in service_progress(world.store, id, world.now).blocked[0]
    world.fence(home)
    world.go_on()
    assert service_progress(world.store, id, world.now).removed


def test_a_volume_that_nobody_waits_for_stays_where_it_is() -> None:
    world, home, other = copied()
    world.declare(evolve(world.service("db").spec, mode=Replicated(0)))
    world.pass_time(10)
    world.lose(home)
    world.fence(home)
    world.go_on()
    assert world.homes() == [home]
    world.scale(1, "db")
    world.go_on()
    assert world.where() == [other]


def test_no_copy_takes_the_place_of_a_volume_that_another_node_has_as_well() -> None:
    world, home, _ = copied("w1 w2 w3")
    world.scale(2, "db")
    world.pass_time(10)
    world.lose(home)
    world.fence(home)
    world.go_on()
    assert home in world.homes() and world.volume().copies.recovery is None


def test_what_helps_is_said_for_each_way_to_lose_a_volume() -> None:
    world, home, other = copied()
    world.lose(other)
    world.lose(home)
    found = why(world)
    assert found is not None and found.advice == f"bring node {home} or {other} back"
    world.fence(home)
    world.go_on()
    assert world.homes() == [home]
    world.set_node(other, state=NodeState.READY)
    found = why(world)
    assert found is not None and found.advice == ""
    world.go_on()
    assert world.where() == [other]
    world.lose(other)
    found = why(world)
    assert found is not None and found.text.endswith("there is no copy") and "--home NODE" in found.advice


@pytest.mark.parametrize("by_force", [True, False])
def test_only_a_node_removed_by_force_gives_its_data_up(by_force: bool) -> None:
    world, home, other = copied()
    node, target = world.store.node(NodeId(home)), world.store.node(NodeId(other))
    assert node is not None and target is not None
    assert [volume.name for volume in only_on(world.store, node)] == ["data"]
    assert fail_over_to(world.store, world.volume(), target, world.now, world.ids) == ()
    if by_force:
        world.commit_all(given_up(world.store, node))
    world.remove_node(home)
    problem = find_departure_problem(world.store, world.volume())
    assert problem is not None and ("swarm volume promote data" in problem.remedy) is not by_force
    world.go_on()
    assert world.where() == ([other] if by_force else [])
    if not by_force:
        found = why(world)
        assert found is not None and found.advice.startswith(f"run `swarm volume move data {other}`")
        world.commit_all(fail_over_to(world.store, world.volume(), target, world.now, world.ids))
        world.go_on()
        assert world.where() == [other]
    assert not world.problems


@pytest.mark.parametrize(
    ("seconds", "text"), [(-1, "0 s"), (119, "119 s"), (240, "4 min"), (7200, "2 h"), (2e5, "2 days")]
)
def test_spans(seconds: float, text: str) -> None:
    assert span(seconds) == text


def test_errors_of_nodes_are_kept_and_reports_about_others_change_nothing() -> None:
    world, home, other = copied()
    world.lose(home)
    world.fence(home)
    world.pass_time(10)
    world.commit_all(apply_failover_report(world.store, _moment(world), NodeId(other), world.now, "no space left"))
    recovery = world.volume().copies.recovery
    assert recovery is not None and recovery.error == "no space left"
    world.go_on()
    assert set_aside(world.store, "unknown", NodeId(home), "x") == ()
    assert set_aside(world.store, "data", NodeId(other), "x") == ()
    world.commit_all(set_aside(world.store, "data", NodeId(home), "", "it is used"))
    assert [(lost.error, lost.is_set_aside) for lost in world.volume().copies.lost] == [("it is used", False)]
    world.commit_all(set_aside(world.store, "data", NodeId(home), ""))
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
@given(st.lists(st.sampled_from(STEPS), min_size=5, max_size=30), st.sampled_from(OnLoss))
def test_whatever_happens_one_node_runs_with_all_that_its_copy_had(
    steps: list[tuple[str, str]], on_loss: OnLoss
) -> None:
    """The world fails if two write at a time, and notes a start without data that should be there."""
    world, _, _ = copying("w1 w2 w3", on_loss=on_loss)
    has_leases = on_loss is OnLoss.COPY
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
def test_a_copy_that_its_node_has_no_longer_is_forgotten(count: int) -> None:
    """The next one takes its place, or `svc why` says that there is none."""
    world, home, _ = copying("w1 w2 w3", count=count)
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
        found = why(world)
        assert world.homes() == [home] and found is not None and found.text.endswith("there is no copy")
