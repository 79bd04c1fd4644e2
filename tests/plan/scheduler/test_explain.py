"""Tests `svc why`: the obstacles on each node, and the smallest change that would let the task be placed."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.addresses.published_ports import MESH_NODE_NUMBER_MAX, MESH_PLUGIN, TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.changes import Create, Update
from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import Network
from swarm.model.specs import (
    FIRST_PROTOCOL_VERSION,
    ContainerSpec,
    GenericResource,
    Global,
    Isolation,
    Mount,
    Platform,
    Port,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import Availability, MountType, NodeState, PublishMode, Role, TaskOrigin, TaskState
from swarm.model.text.quantities import format_count, format_size, pluralize
from swarm.plan.formatting import format_cores
from swarm.plan.scheduler.explain import PendingExplanation, explain_pending_task, explain_spec_placement
from swarm.plan.volumes.placement import VolumeAffinity
from tests.plan.scheduler.world import GIB, World


def explain_task(world: World, id: TaskId) -> PendingExplanation:
    found = explain_pending_task(world.store, world.get(id))
    assert found is not None
    return found


def add_pending_task(world: World) -> TaskId:
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.where(id) == ""
    return id


def test_every_node_lists_its_obstacles_and_the_closest_match_is_named() -> None:
    world = World()
    world.node("far", labels={"zone": "b"}, memory=1 * GIB)
    world.node("near", labels={"zone": "b"})
    world.node("down", state=NodeState.DOWN)
    world.service("web", constraints=("node.labels.zone == a",), memory=2 * GIB)
    found = explain_task(world, add_pending_task(world))
    assert [(node.hostname, [each.filter for each in node.obstacles]) for node in found.nodes] == [
        ("near", ["constraints"]),
        ("down", ["ready", "constraints"]),
        ("far", ["constraints", "resources"]),
    ]
    assert found.change == ("node near needs node.labels.zone == a: run `swarm node update near --label-add zone=a`")
    world.node("near", labels={"zone": "a"})
    assert explain_task(world, TaskId("web/1/0")).nodes[0].fits
    assert explain_task(world, TaskId("web/1/0")).change == ""


def test_insufficient_memory_suggests_a_reservation_that_fits() -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    world.service("other", memory=256 << 20)
    world.task("other", 1, node="n1", state=TaskState.RUNNING)
    world.service("web", memory=1 * GIB)
    assert explain_task(world, add_pending_task(world)).change == (
        "node n1 needs 1 GiB of memory, 768 MiB free: run `swarm svc update web --reserve-memory 768m`"
    )


def test_node_with_the_smallest_shortfall_is_the_closest_match() -> None:
    world = World()
    world.node("a", cpus=1)
    world.node("b", cpus=3.5)
    world.service("web", cpus=4)
    assert explain_task(world, add_pending_task(world)).change == (
        "node b needs 4 CPU, 3.5 free: run `swarm svc update web --reserve-cpu 3.5`"
    )


@pytest.mark.parametrize("availability", [Availability.PAUSE, Availability.DRAIN])
def test_paused_or_drained_node_suggests_activation(availability: Availability) -> None:
    world = World()
    world.node("n1", availability=availability)
    world.node("n2", availability=availability)
    world.service("web")
    word = "paused" if availability is Availability.PAUSE else "drained"
    assert explain_task(world, add_pending_task(world)).change == (
        f"node n1 is {word}: run `swarm node activate n1` (and 1 more node)"
    )


def test_empty_cluster_describes_the_node_to_add() -> None:
    world = World()
    world.service(
        "web",
        cpus=2,
        memory=1 * GIB,
        generic=(GenericResource("gpu", 1),),
        platforms=(Platform("arm64", "linux"),),
        constraints=("node.labels.zone == a",),
    )
    assert explain_task(world, add_pending_task(world)).change == (
        "add a node with platform linux/arm64, a process executor, 2 CPU free, 1 GiB of memory free, gpu=1, "
        "node.labels.zone == a"
    )


def test_service_without_requirements_needs_only_an_executor() -> None:
    world = World()
    world.service("web")
    assert explain_task(world, add_pending_task(world)).change == "add a node with a process executor"


def test_unavailable_platform_suggests_adding_a_node() -> None:
    world = World()
    world.nodes(2)
    world.service("web", platforms=(Platform("arm64", ""),))
    found = explain_task(world, add_pending_task(world))
    assert found.change == "add a node with platform any/arm64, a process executor"
    assert found.nodes[0].obstacles[0].text == "needs platform any/arm64, but is linux/x86_64"


def test_each_other_obstacle_has_a_text_and_a_remedy() -> None:
    world = World()
    world.node("n1", executors=("process",), generic=(GenericResource("gpu", 1),), engine="20", plugins=(("Log", "x"),))
    world.service("busy", ports=(Port(80, 8080),))
    world.task("busy", 1, node="n1", state=TaskState.RUNNING)
    world.service(
        "web",
        ports=(Port(80, 8080),),
        generic=(GenericResource("gpu", 2), GenericResource("tpu", 1)),
        mounts=(Mount("/data", "data", MountType.VOLUME, driver="nfs"),),
        constraints=("node.role == manager", "node.labels.old != ", "node.id != n1")[:1],
        max_replicas=1,
    )
    world.task("web", 1, node="n1", state=TaskState.RUNNING)
    (id,) = world.tasks("web", 1)
    world.run()
    (node,) = explain_task(world, id).nodes
    assert {each.filter: (each.text, each.remedy) for each in node.obstacles} == {
        "constraints": (
            "needs node.role == manager",
            "run `swarm svc update web --constraint-rm 'node.role == manager'`, or change the node's role",
        ),
        "runtime": ("has no docker executor (has process)", "start node n1 with a docker executor"),
        "plugins": ("lacks volume plugin nfs", "install the volume plugin nfs on node n1"),
        "resources": (
            "needs 2 gpu, 1 free; needs 1 tpu, 0 free",
            "free tpu on the node or add a node with tpu=1 and run `swarm svc update web --generic-resource-add gpu=1`",
        ),
        "host-ports": (
            "already has host port 8080/tcp in use",
            "publish a different port, or free the port on the node",
        ),
        "max-replicas": (
            "already runs 1 replica, and the limit per node is 1",
            "run `swarm svc update web --replicas-max-per-node 2`, or add a node",
        ),
    }


def test_exhausted_resource_suggests_freeing_it_or_adding_a_node() -> None:
    world = World()
    world.node("n1", cpus=1, memory=1 * GIB, generic=(GenericResource("gpu", 1), GenericResource("disk", 5)))
    world.service("busy", cpus=1, memory=1 * GIB)
    world.task("busy", 1, node="n1", state=TaskState.RUNNING)
    world.service("web", cpus=1, memory=1 * GIB, generic=(GenericResource("gpu", 1), GenericResource("disk", 9)))
    assert explain_task(world, add_pending_task(world)).change == (
        "node n1 needs 1 CPU, 0 free; needs 1 GiB of memory, 0 B free; needs 9 disk, 5 free: free some CPU on the node or add "
        "a node and free some memory on the node or add a node and run `swarm svc update web --generic-resource-add disk=5`"
    )


@pytest.mark.parametrize(
    ("cpus", "change"),
    [
        (
            3,
            "the task being replaced holds the needed resources on node n1: run `swarm svc update web --update-order stop-first`",
        ),
        (8, "node n1 needs 8 CPU, 1 free: run `swarm svc update web --reserve-cpu 1`"),
    ],
)
def test_stop_first_is_suggested_if_the_old_task_holds_enough_resources(cpus: int, change: str) -> None:
    world = World()
    world.node("n1", cpus=4)
    world.service("web", cpus=3)
    world.task("web", 1, node="n1", state=TaskState.RUNNING)
    world.service("web", cpus=cpus)
    id = world.task("web", 1)
    world.apply(Update(evolve(world.get(id), origin=TaskOrigin.UPDATE)))
    world.run()
    assert explain_task(world, id).change == change


def test_a_task_whose_spec_is_gone_has_no_explanation() -> None:
    world = World()
    world.service("web")
    assert explain_pending_task(World().store, world.get(add_pending_task(world))) is None


def test_forbidden_label_suggests_removing_it() -> None:
    world = World()
    world.node("n1", labels={"old": "yes"})
    world.service("web", constraints=("node.labels.old != yes", "node.platform.os == linux"))
    assert explain_task(world, add_pending_task(world)).change == (
        "node n1 needs node.labels.old != yes: run `swarm node update n1 --label-rm old`"
    )


def test_preassigned_task_is_explained_by_its_node_only() -> None:
    world = World()
    world.node("n1", role=Role.WORKER)
    world.node("n2")
    world.service("web", mode=Global(), cpus=20)
    id = world.task("web", 0, node="n1")
    world.run()
    found = explain_task(world, id)
    assert [node.node_id for node in found.nodes] == ["n1"]
    assert found.change.startswith("node n1 needs 20 CPU, 16 free: run `swarm svc update web --reserve-cpu 16`")
    world.remove_node("n1")
    assert explain_task(world, id).change == "the task is bound to node n1, which no longer exists"


def test_unparsable_constraints_are_reported() -> None:
    world = World()
    world.nodes(1)
    world.service("web", constraints=("zone a",))
    assert "has neither '==' nor '!='" in explain_task(world, add_pending_task(world)).change


def test_spec_without_tasks_can_be_explained() -> None:
    world = World()
    world.nodes(1)
    world.service("web", cpus=99)
    spec = world.store.service(world.store.services().__iter__().__next__().id)
    assert spec is not None
    assert explain_spec_placement(world.store, spec.spec).change.startswith("node n00 needs 99 CPU")


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0, "0 B"),
        (1, "1 B"),
        (1024, "1 KiB"),
        (1536, "1.5 KiB"),
        (768 << 20, "768 MiB"),
        (GIB, "1 GiB"),
        (GIB + (GIB >> 1), "1.5 GiB"),
        (2 * GIB - 1, "1.999 GiB"),
        (GIB + 1, "1 GiB"),
        (12_345_678, "11.77 MiB"),
        (3 << 50, "3 PiB"),
        (5 << 60, "5120 PiB"),
    ],
)
def test_size_formatting(value: int, text: str) -> None:
    assert format_size(value) == text


def test_core_and_count_formatting() -> None:
    assert [format_cores(n) for n in (0, 10**9, 1_500_000_000, 1_999_999, 123_456_789)] == [
        "0",
        "1",
        "1.5",
        "0.001",
        "0.123",
    ]
    assert [pluralize(n, "node") for n in (0, 1, 2)] == ["0 nodes", "1 node", "2 nodes"]
    assert [format_count(n, "task") for n in (0, 1, 2)] == ["no task", "1 task", "2 tasks"]


def test_node_without_network_support_gets_a_reason_and_a_remedy() -> None:
    world = World()
    world.apply(Create(Network("small", 1, "10.65.0.0/22")))
    world.node("plain", number=1)
    world.service("web", networks=("small",))
    id = add_pending_task(world)
    assert explain_task(world, id).change == (
        "node plain cannot join overlay networks: "
        "run the swarm daemon on node plain as root on Linux, on the same host as Docker Engine"
    )
    world.node("late", plugins=(NETWORK_PLUGIN,), number=4)
    assert explain_task(world, id).change == (
        "node late has no addresses on the service's networks, whose subnets are only large enough for 3 "
        "nodes: create a larger network with `swarm network create --subnet SUBNET NAME`, and attach the "
        "service to it"
    )
    world.node("new", plugins=(NETWORK_PLUGIN,))
    assert (
        explain_task(world, id).change
        == "node new has no overlay network addresses yet: wait for the node to be assigned its addresses"
    )
    world.node("new", plugins=(NETWORK_PLUGIN,), number=2)
    assert explain_task(world, id).nodes[0].fits


def test_suggested_node_includes_network_support() -> None:
    world = World()
    world.apply(Create(Network("back", 1, "10.64.0.0/16")))
    world.service("web", networks=("back",))
    assert (
        explain_task(world, add_pending_task(world)).change
        == "add a node with a docker executor, overlay network support"
    )


def test_cluster_on_loopback_is_not_told_to_install_nftables() -> None:
    world = World()
    node = world.store.node(world.node("local", number=1))
    assert node is not None
    world.apply(Update(evolve(node, status=evolve(node.status, address="127.0.0.1"))))
    world.service("web", image="nginx", ports=(Port(80, 8080, mode=PublishMode.INGRESS),))
    assert "a cluster on loopback addresses has no routing mesh" in explain_task(world, add_pending_task(world)).change


def test_node_without_routing_mesh_gets_a_reason_and_a_remedy() -> None:
    world = World()
    world.node("plain", number=1)
    world.service("web", image="nginx", ports=(Port(80, 8080, mode=PublishMode.INGRESS),))
    id = add_pending_task(world)
    assert explain_task(world, id).change == (
        "node plain cannot join the routing mesh: "
        "install nftables and iproute2 on node plain, and run the daemon as root on Linux"
    )
    world.node("beyond", plugins=(MESH_PLUGIN,), number=MESH_NODE_NUMBER_MAX + 1)
    assert explain_task(world, id).change == (
        f"node beyond has no routing mesh address, because only the first {MESH_NODE_NUMBER_MAX} nodes get one: "
        "publish the port with mode=host"
    )
    world.node("able", plugins=(MESH_PLUGIN,), number=2)
    assert explain_task(world, id).nodes[0].fits


def test_suggested_node_includes_routing_mesh_support() -> None:
    world = World()
    world.service("web", image="nginx", ports=(Port(80, 8080, mode=PublishMode.INGRESS),))
    assert explain_task(world, add_pending_task(world)).change == "add a node with a docker executor, nftables"


def test_node_too_old_for_the_service_suggests_an_upgrade() -> None:
    world = World()
    world.node("old", version=FIRST_PROTOCOL_VERSION)
    world.service("web", files=("key",))
    assert explain_task(world, add_pending_task(world)).change == (
        "node old runs an older version of swarm that does not support this service: upgrade node old"
    )


def test_nodes_own_reason_for_lacking_mesh_and_networks_is_shown() -> None:
    world = World()
    why_not = "nft is not installed"
    world.apply(Create(Network("back", 1, "10.64.0.0/16")))
    world.node("a", number=1, lacks=(("mesh", why_not), ("swarm", why_not)))
    world.service("web", networks=("back",), ports=(Port(80, 80, mode=PublishMode.INGRESS),))
    found = explain_task(world, add_pending_task(world))
    assert [why_not in each.text for each in found.nodes[0].obstacles] == [True, True]
    assert found.change.count("fix the reported problem on node a") == 1


def container(**fields: object) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(ContainerSpec("image", **fields)))  # type: ignore[arg-type]


def remedies(world: World, spec: ServiceSpec, stay: VolumeAffinity | None = None) -> list[str]:
    """Return the remedies for the cluster's only node."""
    (node,) = explain_spec_placement(world.store, spec, affinity=stay).nodes
    return [each.remedy for each in node.obstacles]


@pytest.mark.parametrize(("others", "kept"), [((), "none"), (("binds", "devices"), "binds,devices")])
def test_remedy_for_a_refusal_depends_on_where_it_was_configured(others: tuple[str, ...], kept: str) -> None:
    world, privileged = World(), container(isolation=Isolation(privileged=True))
    node = world.store.node(world.node("n1"))
    assert node is not None and remedies(world, privileged) == []
    world.apply(Update(evolve(node, spec=evolve(node.spec, refuses=("privileged", *others)))))
    assert remedies(world, privileged) == [f"run `swarm node update n1 --refuse {kept}`"]
    node = world.store.node(node.id)
    assert node is not None
    world.apply(Update(evolve(node, description=evolve(node.description, refuses=("privileged", *others)))))
    assert remedies(world, privileged) == [f"start node n1 again with `swarm up --refuse {kept}`"]


def test_missing_device_suggests_connecting_it() -> None:
    world = World()
    world.node("n1")
    assert remedies(world, container(devices=("/dev/ttyUSB0:/dev/zigbee",))) == ["connect /dev/ttyUSB0 to node n1"]


@pytest.mark.parametrize(
    ("stay", "remedy"),
    [
        (VolumeAffinity(frozenset(), "", remedy="start that driver"), "start that driver"),
        (VolumeAffinity(frozenset(), ""), "wait for the volumes to become available"),
        (VolumeAffinity(frozenset({NodeId("n2")}), "", names=("data",)), "run `swarm volume move data n1`"),
        (
            VolumeAffinity(frozenset(), "", names=("data",)),
            "run `swarm volume update data --home n1` if that node has the data",
        ),
    ],
)
def test_remedy_for_each_kind_of_volume_affinity(stay: VolumeAffinity, remedy: str) -> None:
    world = World()
    world.node("n1")
    assert remedies(world, container(), stay) == [remedy]


def test_an_encrypted_network_needs_wireguard() -> None:
    world = World()
    world.apply(Create(Network("safe", 1, "10.64.0.0/16", is_encrypted=True)))
    world.node("n1", plugins=(NETWORK_PLUGIN,), number=1)
    world.service("web", networks=("safe",))
    id = add_pending_task(world)
    assert explain_task(world, id).change == (
        "node n1 cannot encrypt traffic, which one of the service's networks requires: WireGuard is not available: "
        "install wireguard-tools and nftables on node n1, as root, and restart the node's daemon"
    )
    world.node("n1", plugins=(NETWORK_PLUGIN, TUNNEL_PLUGIN), number=1)
    assert explain_task(world, id).change == ""


def test_smaller_reservation_is_not_suggested_when_nothing_is_free() -> None:
    world = World()
    world.node("n1", memory=1)
    world.service("web", memory=GIB)
    assert explain_task(world, add_pending_task(world)).change.endswith(
        "1 B free: free some memory on the node or add a node"
    )


def test_stop_first_is_not_suggested_if_the_old_tasks_node_is_gone() -> None:
    world = World()
    world.node("n1", cpus=4)
    world.node("n2", cpus=1)
    world.service("web", cpus=3)
    world.task("web", 1, node="n1", state=TaskState.RUNNING)
    world.remove_node("n1")
    id = world.task("web", 1)
    world.apply(Update(evolve(world.get(id), origin=TaskOrigin.UPDATE)))
    assert explain_task(world, id).change == "node n2 needs 3 CPU, 1 free: run `swarm svc update web --reserve-cpu 1`"
