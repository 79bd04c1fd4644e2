"""Tests that sidecars, which share the network of another service's tasks, are placed on the same nodes as those tasks."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.specs import ContainerSpec, Isolation, Mount, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import Availability, NodeState, TaskState
from swarm.plan.scheduler.explain import explain_pending_task
from tests.plan.volumes.migration_world import MovingWorld
from tests.plan.volumes.world import World
from tests.plan.world import FAST

ACTIVE, DRAIN = Availability.ACTIVE, Availability.DRAIN


def service(name: str, of: str = "", replicas: int = 2) -> ServiceSpec:
    container = ContainerSpec("app", isolation=Isolation(network_of=of))
    return ServiceSpec(name, TaskSpec(container, restart=FAST), Replicated(replicas))


def get_nodes_by_slot(world: World, name: str) -> dict[int, str]:
    """Return the node of each slot's running task."""
    return {task.slot: task.node_id for task in world.live(name) if task.status.state is TaskState.RUNNING}


def test_sidecar_is_colocated_with_its_target_slot_in_any_creation_order() -> None:
    for order in (("vpn", "web"), ("web", "vpn")):
        world = World("w1 w2 w3 w4")
        for name in order:
            world.create(service(name, "service:vpn" if name == "web" else "", 4))
            world.run()
        world.pass_time(5)
        assert (
            get_nodes_by_slot(world, "web") == get_nodes_by_slot(world, "vpn")
            and len(set(get_nodes_by_slot(world, "vpn").values())) == 4
        )


def test_pending_sidecar_reports_what_it_waits_for() -> None:
    world = World("w1 w2")
    world.create(service("web", "service:vpn"))
    world.run()
    assert {task.status.error for task in world.live("web")} == {
        "there is no service vpn, whose network this task shares"
    }
    found = explain_pending_task(world.store, world.live("web")[0])
    assert found is not None and "there is no service vpn" in found.change, "no node would take it now"
    world.create(service("vpn", replicas=1))
    world.pass_time(5)
    assert get_nodes_by_slot(world, "web") == get_nodes_by_slot(world, "vpn")
    (waiting,) = [task for task in world.live("web") if task.slot == 2]
    assert waiting.status.error == "waiting for vpn.2, whose network this task shares, to be assigned to a node"


def sidecar_with_volume(name: str, source: str, of: str = "service:vpn") -> ServiceSpec:
    """Return the spec of a service that has a local volume and shares another service's network."""
    found = service(name, of, 1)
    container = found.task.runtime
    assert isinstance(container, ContainerSpec)
    return evolve(found, task=evolve(found.task, runtime=evolve(container, mounts=(Mount("/data", source),))))


def test_target_returns_to_the_node_that_has_its_sidecars_volume() -> None:
    world = World("w1 w2 w3")
    world.create(service("vpn", replicas=1))
    world.create(sidecar_with_volume("web", "data", "service:VPN"))
    world.pass_time(5)
    ((_, home),) = get_nodes_by_slot(world, "web").items()
    others = {"w1", "w2", "w3"} - {home}
    for name in sorted(others):
        world.set_node(name, availability=Availability.PAUSE)
    world.create(service("other"))
    world.run()
    for name in sorted(others):
        world.set_node(name, availability=ACTIVE)
    for task in (*world.running("vpn"), *world.running("web")):
        world.report(task.id, TaskState.FAILED, exit_code=1)
    world.pass_time(60)
    assert get_nodes_by_slot(world, "vpn") == get_nodes_by_slot(world, "web") == {1: home}, (
        "other nodes have fewer tasks"
    )
    world.remove("web")
    world.set_node(home, availability=DRAIN)
    world.pass_time(60)
    assert get_nodes_by_slot(world, "vpn") != {1: home}, "nobody needs it there any more"


def test_target_and_sidecar_move_with_the_volume_from_a_drained_node() -> None:
    world = MovingWorld("w1 w2 w3")
    world.create(service("vpn", replicas=1))
    world.create(sidecar_with_volume("web", "data"))
    world.pass_time(5)
    ((_, home),) = get_nodes_by_slot(world, "web").items()
    world.set_node(home, availability=DRAIN)
    world.finish()
    assert get_nodes_by_slot(world, "vpn") == get_nodes_by_slot(world, "web") not in ({}, {1: home})


def test_target_starts_even_if_its_sidecars_volumes_are_on_different_nodes() -> None:
    world = World("w1 w2")
    for node, name in (("w1", "a"), ("w2", "b")):
        other = "w2" if node == "w1" else "w1"
        world.set_node(other, availability=Availability.PAUSE)
        world.create(sidecar_with_volume(name, f"of-{name}", ""))
        world.run()
        world.set_node(other, availability=ACTIVE)
    for name in "ab":
        world.declare(sidecar_with_volume(name, f"of-{name}"))
    world.create(service("vpn", replicas=1))
    world.pass_time(60)
    assert get_nodes_by_slot(world, "vpn") == get_nodes_by_slot(world, "a") == {1: "w1"} and not get_nodes_by_slot(
        world, "b"
    )


@settings(max_examples=30, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(("w1", "w2", "w3")), st.sampled_from(("drain", "down"))), max_size=5))
def test_sidecars_are_colocated_again_after_any_drains_and_failures(events: list[tuple[str, str]]) -> None:
    world = World("w1 w2 w3")
    world.create(service("vpn"))
    world.create(service("web", "service:vpn"))
    world.pass_time(5)
    for name, event in events:
        if event == "drain":
            world.set_node(name, availability=DRAIN)
        else:
            world.set_node(name, state=NodeState.DOWN)
        world.pass_time(60)
        world.set_node(name, availability=ACTIVE, state=NodeState.READY)
        world.new_leader()
        world.pass_time(60)
        for task in world.live("web"):  # the node fails a sidecar once the target container's network is gone
            if task.status.state is TaskState.RUNNING and task.node_id != get_nodes_by_slot(world, "vpn").get(
                task.slot
            ):
                world.report(task.id, TaskState.FAILED)
        world.pass_time(60)
        assert (
            get_nodes_by_slot(world, "web") == get_nodes_by_slot(world, "vpn")
            and len(get_nodes_by_slot(world, "web")) == 2
        )
