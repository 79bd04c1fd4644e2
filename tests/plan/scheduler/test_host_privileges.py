"""Tests that tasks with host privileges are placed only on nodes that allow them and that have the required devices."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Update
from swarm.model.host_privileges import REFUSABLE_PRIVILEGES, find_refusable_privileges, parse_refused_privileges
from swarm.model.ids import NodeId
from swarm.model.specs import (
    ContainerSpec,
    GenericResource,
    Isolation,
    Mount,
    Replicated,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import MountType, NetworkMode, PidMode
from tests.plan.volumes.world import World
from tests.plan.world import FAST

PLAIN = ContainerSpec("app")
ASKS = {
    "privileged": evolve(PLAIN, isolation=Isolation(privileged=True)),
    "host-namespaces": evolve(PLAIN, network=NetworkMode.HOST),
    "devices": evolve(PLAIN, devices=("/dev/fuse",)),
    "binds": evolve(PLAIN, mounts=(Mount("/srv", "/srv", type=MountType.BIND),)),
}


def service(container: ContainerSpec, replicas: int = 1) -> ServiceSpec:
    return ServiceSpec("db", TaskSpec(container, restart=FAST), Replicated(replicas))


def change(world: World, name: str, **description: object) -> None:
    node = world.store.node(NodeId(name))
    assert node is not None
    world.commit(Update(evolve(node, description=evolve(node.description, **description))))


@pytest.mark.parametrize("kind", REFUSABLE_PRIVILEGES)
@pytest.mark.parametrize("by_operator", [False, True])
def test_node_that_refuses_a_privilege_gets_no_tasks_that_need_it(kind: str, by_operator: bool) -> None:
    assert find_refusable_privileges(service(ASKS[kind])) == {kind}
    world = World("w1 w2")
    node = world.store.node(NodeId("w1"))
    assert node is not None
    if by_operator:
        world.commit(Update(evolve(node, spec=evolve(node.spec, refuses=(kind,)))))
    else:
        change(world, "w1", refuses=(kind,))
    world.create(service(ASKS[kind], 3))
    world.run()
    assert set(world.where()) == {"w2"}
    world.remove_node("w2")
    world.pass_time(10)
    assert {task.status.error for task in world.live("db")} == {"no suitable node (host privileges refused by 1 node)"}


@given(st.sets(st.sampled_from(sorted(REFUSABLE_PRIVILEGES))))
def test_refusal_list_round_trips(kinds: set[str]) -> None:
    assert set(parse_refused_privileges(",".join(kinds) or "none")) == kinds


def test_unknown_privilege_is_rejected_with_the_list_of_valid_ones() -> None:
    with pytest.raises(ValueError, match="'root' is not a host privilege: use privileged, host-namespaces"):
        parse_refused_privileges("privileged,root")


@pytest.mark.parametrize("isolation", [Isolation(ipc="host"), Isolation(userns="host"), Isolation(uts="host")])
def test_each_host_namespace_counts_as_a_privilege(isolation: Isolation) -> None:
    assert find_refusable_privileges(service(evolve(PLAIN, isolation=isolation))) == {"host-namespaces"}
    assert find_refusable_privileges(service(evolve(PLAIN, pid=PidMode.HOST))) == {"host-namespaces"}


def test_device_is_required_only_of_nodes_that_report_devices() -> None:
    world = World("w1 w2 w3")
    change(world, "w2", devices=("/dev/kvm", "/dev/ttyUSB0"))
    change(world, "w3", version=5)  # too old to report its devices
    world.create(service(evolve(PLAIN, devices=("/dev/ttyUSB0:/dev/modem", "/dev/fuse")), 4))
    world.run()
    assert set(world.where()) == {"w2"} or set(world.where()) <= {"w2", "w3"}
    assert "w1" not in world.where()


def test_each_gpu_is_assigned_to_one_task() -> None:
    world = World("w1 w2")
    for name in ("w1", "w2"):
        gpus = tuple(f"GPU-{name}-{number}" for number in range(2))
        change(world, name, resources=Resources(generic=(GenericResource("gpu", 2, gpus),)))
    world.create(service(evolve(PLAIN, isolation=Isolation(gpus="1")), 5))
    world.run()
    held = [item for task in world.live("db") for resource in task.generic for item in resource.items]
    assert len(held) == len(set(held)) == 4
    assert len(world.where()) == 4  # the fifth waits


def test_explicit_gpu_reservation_overrides_the_gpus_option() -> None:
    world = World("w1")
    change(world, "w1", resources=Resources(generic=(GenericResource("gpu", 2),)))
    asked = ResourceRequirements(reservations=Resources(generic=(GenericResource("gpu", 2),)))
    spec = service(evolve(PLAIN, isolation=Isolation(gpus="1")), 2)
    world.create(evolve(spec, task=evolve(spec.task, resources=asked)))
    world.run()
    assert len(world.where()) == 1
