"""Tasks with power over their machine go where they may have it, and where the devices are."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Update
from swarm.model.host_privileges import KINDS, powers_of, refusals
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


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("by_operator", [False, True])
def test_a_node_that_refuses_gets_other_tasks_only(kind: str, by_operator: bool) -> None:
    assert powers_of(service(ASKS[kind])) == {kind}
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
    assert {task.status.error for task in world.live("db")} == {
        "no suitable node (power over the machine refused by 1 node)"
    }


@given(st.sets(st.sampled_from(sorted(KINDS))))
def test_what_is_written_is_read_again(kinds: set[str]) -> None:
    assert set(refusals(",".join(kinds) or "none")) == kinds


def test_an_unknown_kind_is_refused_with_those_that_exist() -> None:
    with pytest.raises(ValueError, match="'root' is no kind of power over a node: privileged, host-namespaces"):
        refusals("privileged,root")


@pytest.mark.parametrize("isolation", [Isolation(ipc="host"), Isolation(userns="host"), Isolation(uts="host")])
def test_each_namespace_of_the_host_counts(isolation: Isolation) -> None:
    assert powers_of(service(evolve(PLAIN, isolation=isolation))) == {"host-namespaces"}
    assert powers_of(service(evolve(PLAIN, pid=PidMode.HOST))) == {"host-namespaces"}


def test_a_device_is_looked_for_where_nodes_tell_of_it() -> None:
    world = World("w1 w2 w3")
    change(world, "w2", devices=("/dev/kvm", "/dev/ttyUSB0"))
    change(world, "w3", version=5)  # does not say what it has
    world.create(service(evolve(PLAIN, devices=("/dev/ttyUSB0:/dev/modem", "/dev/fuse")), 4))
    world.run()
    assert set(world.where()) == {"w2"} or set(world.where()) <= {"w2", "w3"}
    assert "w1" not in world.where()


def test_each_gpu_has_one_task() -> None:
    world = World("w1 w2")
    for name in ("w1", "w2"):
        gpus = tuple(f"GPU-{name}-{number}" for number in range(2))
        change(world, name, resources=Resources(generic=(GenericResource("gpu", 2, gpus),)))
    world.create(service(evolve(PLAIN, isolation=Isolation(gpus="1")), 5))
    world.run()
    held = [item for task in world.live("db") for resource in task.generic for item in resource.items]
    assert len(held) == len(set(held)) == 4
    assert len(world.where()) == 4  # the fifth waits


def test_a_reservation_of_ones_own_counts_instead() -> None:
    world = World("w1")
    change(world, "w1", resources=Resources(generic=(GenericResource("gpu", 2),)))
    asked = ResourceRequirements(reservations=Resources(generic=(GenericResource("gpu", 2),)))
    spec = service(evolve(PLAIN, isolation=Isolation(gpus="1")), 2)
    world.create(evolve(spec, task=evolve(spec.task, resources=asked)))
    world.run()
    assert len(world.where()) == 1
