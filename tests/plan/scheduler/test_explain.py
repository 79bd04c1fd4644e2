"""`svc why`: what each node says, and the smallest change that would place the task."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN, NUMBER_MAX, TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.changes import Create, Update
from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import Network
from swarm.model.specs import (
    FIRST_VERSION,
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
from swarm.model.states import Availability, MountType, NodeState, Origin, PublishMode, Role, TaskState
from swarm.plan.formatting import cores, counted, plural, size
from swarm.plan.scheduler.explain import Explanation, explain, explain_spec
from swarm.plan.volumes.placement import Stay
from tests.plan.scheduler.world import GIB, World


def why(world: World, id: TaskId) -> Explanation:
    found = explain(world.store, world.get(id))
    assert found is not None
    return found


def waiting(world: World) -> TaskId:
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.where(id) == ""
    return id


def test_every_node_has_its_say_and_the_nearest_one_is_named() -> None:
    world = World()
    world.node("far", labels={"zone": "b"}, memory=1 * GIB)
    world.node("near", labels={"zone": "b"})
    world.node("down", state=NodeState.DOWN)
    world.service("web", constraints=("node.labels.zone == a",), memory=2 * GIB)
    found = why(world, waiting(world))
    assert [(node.hostname, [each.filter for each in node.obstacles]) for node in found.nodes] == [
        ("near", ["constraints"]),
        ("down", ["ready", "constraints"]),
        ("far", ["constraints", "resources"]),
    ]
    assert found.change == ("node near needs node.labels.zone == a: run `swarm node update near --label-add zone=a`")
    world.node("near", labels={"zone": "a"})
    assert why(world, TaskId("web/1/0")).nodes[0].fits
    assert why(world, TaskId("web/1/0")).change == ""


def test_too_little_memory_names_what_would_fit() -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    world.service("other", memory=256 << 20)
    world.task("other", 1, node="n1", state=TaskState.RUNNING)
    world.service("web", memory=1 * GIB)
    assert why(world, waiting(world)).change == (
        "node n1 needs 1 GiB of memory, 768 MiB free: run `swarm svc update web --reserve-memory 768m`"
    )


def test_the_node_that_lacks_least_is_the_nearest() -> None:
    world = World()
    world.node("a", cpus=1)
    world.node("b", cpus=3.5)
    world.service("web", cpus=4)
    assert why(world, waiting(world)).change == (
        "node b needs 4 CPU, 3.5 free: run `swarm svc update web --reserve-cpu 3.5`"
    )


@pytest.mark.parametrize("availability", [Availability.PAUSE, Availability.DRAIN])
def test_a_node_that_takes_no_tasks_is_to_be_activated(availability: Availability) -> None:
    world = World()
    world.node("n1", availability=availability)
    world.node("n2", availability=availability)
    world.service("web")
    word = "paused" if availability is Availability.PAUSE else "drained"
    assert why(world, waiting(world)).change == (f"node n1 is {word}: run `swarm node activate n1` (and 1 more node)")


def test_without_nodes_the_machine_is_described() -> None:
    world = World()
    world.service(
        "web",
        cpus=2,
        memory=1 * GIB,
        generic=(GenericResource("gpu", 1),),
        platforms=(Platform("arm64", "linux"),),
        constraints=("node.labels.zone == a",),
    )
    assert why(world, waiting(world)).change == (
        "add a node with platform linux/arm64, a process executor, 2 CPU free, 1 GiB of memory free, gpu=1, "
        "node.labels.zone == a"
    )


def test_a_service_without_wishes_needs_any_machine() -> None:
    world = World()
    world.service("web")
    assert why(world, waiting(world)).change == "add a node with a process executor"


def test_a_platform_that_no_node_has_needs_a_machine() -> None:
    world = World()
    world.nodes(2)
    world.service("web", platforms=(Platform("arm64", ""),))
    found = why(world, waiting(world))
    assert found.change == "add a node with platform any/arm64, a process executor"
    assert found.nodes[0].obstacles[0].text == "needs platform any/arm64, is linux/x86_64"


def test_other_obstacles_in_words() -> None:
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
    (node,) = why(world, id).nodes
    assert {each.filter: (each.text, each.remedy) for each in node.obstacles} == {
        "constraints": (
            "needs node.role == manager",
            "run `swarm svc update web --constraint-rm 'node.role == manager'`, or change the node's role",
        ),
        "runtime": ("has no docker executor (has process)", "start node n1 with a docker executor"),
        "plugins": ("lacks volume plugin nfs", "install the volume plugin nfs on node n1"),
        "resources": (
            "needs 2 gpu, 1 free; needs 1 tpu, 0 free",
            "free tpu there or add a node with tpu=1 and run `swarm svc update web --generic-resource-add gpu=1`",
        ),
        "host-ports": ("has host port 8080/tcp taken", "publish another port, or free it on the node"),
        "max-replicas": (
            "has 1 of at most 1 replicas per node",
            "run `swarm svc update web --replicas-max-per-node 2`, or add a node",
        ),
    }


def test_what_is_all_taken_can_only_be_freed() -> None:
    world = World()
    world.node("n1", cpus=1, memory=1 * GIB, generic=(GenericResource("gpu", 1), GenericResource("disk", 5)))
    world.service("busy", cpus=1, memory=1 * GIB)
    world.task("busy", 1, node="n1", state=TaskState.RUNNING)
    world.service("web", cpus=1, memory=1 * GIB, generic=(GenericResource("gpu", 1), GenericResource("disk", 9)))
    assert why(world, waiting(world)).change == (
        "node n1 needs 1 CPU, 0 free; needs 1 GiB of memory, 0 B free; needs 9 disk, 5 free: free some CPU there or add "
        "a node and free some memory there or add a node and run `swarm svc update web --generic-resource-add disk=5`"
    )


@pytest.mark.parametrize(
    ("cpus", "change"),
    [
        (3, "the task that it replaces holds it on node n1: run `swarm svc update web --update-order stop-first`"),
        (8, "node n1 needs 8 CPU, 1 free: run `swarm svc update web --reserve-cpu 1`"),
    ],
)
def test_stop_first_is_the_advice_where_the_old_task_holds_enough(cpus: int, change: str) -> None:
    world = World()
    world.node("n1", cpus=4)
    world.service("web", cpus=3)
    world.task("web", 1, node="n1", state=TaskState.RUNNING)
    world.service("web", cpus=cpus)
    id = world.task("web", 1)
    world.apply(Update(evolve(world.get(id), origin=Origin.UPDATE)))
    world.run()
    assert why(world, id).change == change


def test_a_task_whose_spec_is_gone_has_no_explanation() -> None:
    world = World()
    world.service("web")
    assert explain(World().store, world.get(waiting(world))) is None


def test_a_label_that_must_not_be_there_is_to_be_removed() -> None:
    world = World()
    world.node("n1", labels={"old": "yes"})
    world.service("web", constraints=("node.labels.old != yes", "node.platform.os == linux"))
    assert why(world, waiting(world)).change == (
        "node n1 needs node.labels.old != yes: run `swarm node update n1 --label-rm old`"
    )


def test_a_task_made_for_a_node_is_explained_by_that_node_alone() -> None:
    world = World()
    world.node("n1", role=Role.WORKER)
    world.node("n2")
    world.service("web", mode=Global(), cpus=20)
    id = world.task("web", 0, node="n1")
    world.run()
    found = why(world, id)
    assert [node.node_id for node in found.nodes] == ["n1"]
    assert found.change.startswith("node n1 needs 20 CPU, 16 free: run `swarm svc update web --reserve-cpu 16`")
    world.remove_node("n1")
    assert why(world, id).change == "the node n1, which the task was made for, is gone"


def test_constraints_that_cannot_be_read_are_shown() -> None:
    world = World()
    world.nodes(1)
    world.service("web", constraints=("zone a",))
    assert "has neither '==' nor '!='" in why(world, waiting(world)).change


def test_a_spec_that_no_task_has_yet_can_be_asked_about() -> None:
    world = World()
    world.nodes(1)
    world.service("web", cpus=99)
    spec = world.store.service(world.store.services().__iter__().__next__().id)
    assert spec is not None
    assert explain_spec(world.store, spec.spec).change.startswith("node n00 needs 99 CPU")


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0, "0 B"),
        (1, "1 B"),
        (1024, "1 KiB"),
        (1536, "1536 B"),
        (768 << 20, "768 MiB"),
        (GIB, "1 GiB"),
        (GIB + (GIB >> 1), "1536 MiB"),
        (GIB + 1, "1 GiB"),
        (12_345_678, "11.77 MiB"),
        (3 << 50, "3 PiB"),
        (5 << 60, "5120 PiB"),
    ],
)
def test_sizes_in_words(value: int, text: str) -> None:
    assert size(value) == text


def test_amounts_in_words() -> None:
    assert [cores(n) for n in (0, 10**9, 1_500_000_000, 1_999_999, 123_456_789)] == ["0", "1", "1.5", "0.001", "0.123"]
    assert [plural(n, "node") for n in (0, 1, 2)] == ["0 nodes", "1 node", "2 nodes"]
    assert [counted(n, "task") for n in (0, 1, 2)] == ["no task", "1 task", "2 tasks"]


def test_a_node_without_networks_says_what_it_lacks_and_how_it_gets_them() -> None:
    world = World()
    world.apply(Create(Network("small", 1, "10.65.0.0/22")))
    world.node("plain", number=1)
    world.service("web", networks=("small",))
    id = waiting(world)
    assert why(world, id).change == (
        "node plain cannot be on networks of the cluster: "
        "run its daemon as root on Linux, beside the Docker Engine of node plain"
    )
    world.node("late", plugins=(NETWORK_PLUGIN,), number=4)
    assert why(world, id).change == (
        "node late has no addresses on the service's networks, whose subnets are for 3 nodes: make a larger network with "
        "`swarm network create --subnet SUBNET NAME`, and have the service use that"
    )
    world.node("new", plugins=(NETWORK_PLUGIN,))
    assert why(world, id).change == "node new has no addresses of the cluster's networks yet: it is about to get them"
    world.node("new", plugins=(NETWORK_PLUGIN,), number=2)
    assert why(world, id).nodes[0].fits


def test_the_machine_to_add_can_have_networks() -> None:
    world = World()
    world.apply(Create(Network("back", 1, "10.64.0.0/16")))
    world.service("web", networks=("back",))
    assert why(world, waiting(world)).change == "add a node with a docker executor, networks of the cluster"


def test_a_node_without_published_ports_says_what_it_lacks_and_how_it_gets_them() -> None:
    world = World()
    world.node("plain", number=1)
    world.service("web", image="nginx", ports=(Port(80, 8080, mode=PublishMode.INGRESS),))
    id = waiting(world)
    assert why(world, id).change == (
        "node plain cannot serve ports that are published on every node: "
        "install nftables and iproute2 on node plain, and run its daemon as root on Linux"
    )
    world.node("beyond", plugins=(MESH_PLUGIN,), number=NUMBER_MAX + 1)
    assert why(world, id).change == (
        f"node beyond has no address for published ports, which the first {NUMBER_MAX} nodes have: "
        "publish the port with mode=host"
    )
    world.node("able", plugins=(MESH_PLUGIN,), number=2)
    assert why(world, id).nodes[0].fits


def test_the_machine_to_add_can_publish_ports() -> None:
    world = World()
    world.service("web", image="nginx", ports=(Port(80, 8080, mode=PublishMode.INGRESS),))
    assert why(world, waiting(world)).change == "add a node with a docker executor, nftables"


def test_a_node_that_is_too_old_for_a_service_is_to_be_upgraded() -> None:
    world = World()
    world.node("old", version=FIRST_VERSION)
    world.service("web", files=("key",))
    assert why(world, waiting(world)).change == (
        "node old runs an older version of swarm that does not support this service: upgrade node old"
    )


def test_a_node_says_itself_why_it_serves_no_ports_and_networks() -> None:
    world = World()
    why_not = "nft is not installed"
    world.apply(Create(Network("back", 1, "10.64.0.0/16")))
    world.node("a", number=1, lacks=(("mesh", why_not), ("swarm", why_not)))
    world.service("web", networks=("back",), ports=(Port(80, 80, mode=PublishMode.INGRESS),))
    found = why(world, waiting(world))
    assert [why_not in each.text for each in found.nodes[0].obstacles] == [True, True]
    assert found.change.count("remove that obstacle on node a") == 1


def container(**fields: object) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(ContainerSpec("image", **fields)))  # type: ignore[arg-type]


def remedies(world: World, spec: ServiceSpec, stay: Stay | None = None) -> list[str]:
    """What helps on the only node."""
    (node,) = explain_spec(world.store, spec, stay=stay).nodes
    return [each.remedy for each in node.obstacles]


def test_a_refusal_is_lifted_where_it_was_made() -> None:
    world, privileged = World(), container(isolation=Isolation(privileged=True))
    node = world.store.node(world.node("n1"))
    assert node is not None and remedies(world, privileged) == []
    world.apply(Update(evolve(node, spec=evolve(node.spec, refuses=("privileged",)))))
    assert remedies(world, privileged) == ["run `swarm node update n1 --refuse none`"]
    node = world.store.node(node.id)
    assert node is not None
    world.apply(Update(evolve(node, description=evolve(node.description, refuses=("privileged",)))))
    assert remedies(world, privileged) == ["start node n1 again with `swarm up --refuse none`"]


def test_a_missing_device_is_to_be_connected() -> None:
    world = World()
    world.node("n1")
    assert remedies(world, container(devices=("/dev/ttyUSB0:/dev/zigbee",))) == ["connect /dev/ttyUSB0 to node n1"]


@pytest.mark.parametrize(
    ("stay", "remedy"),
    [
        (Stay(frozenset(), "", remedy="start that driver"), "start that driver"),
        (Stay(frozenset(), ""), "wait for that"),
        (Stay(frozenset({NodeId("n2")}), "", names=("data",)), "run `swarm volume move data n1`"),
        (Stay(frozenset(), "", names=("data",)), "run `swarm volume update data --home n1` if it has the data"),
    ],
)
def test_how_a_volume_comes_to_the_node(stay: Stay, remedy: str) -> None:
    world = World()
    world.node("n1")
    assert remedies(world, container(), stay) == [remedy]


def test_an_encrypted_network_needs_wireguard() -> None:
    world = World()
    world.apply(Create(Network("safe", 1, "10.64.0.0/16", is_encrypted=True)))
    world.node("n1", plugins=(NETWORK_PLUGIN,), number=1)
    world.service("web", networks=("safe",))
    id = waiting(world)
    assert why(world, id).change == (
        "node n1 cannot encrypt, as a network of the service demands: it has no WireGuard: "
        "install wireguard-tools and nftables on node n1, as root, and start its daemon again"
    )
    world.node("n1", plugins=(NETWORK_PLUGIN, TUNNEL_PLUGIN), number=1)
    assert why(world, id).change == ""


def test_no_smaller_reservation_is_suggested_where_nothing_is_left() -> None:
    world = World()
    world.node("n1", memory=1)
    world.service("web", memory=GIB)
    assert why(world, waiting(world)).change.endswith("1 B free: free some memory there or add a node")


def test_stop_first_is_no_advice_where_the_node_of_the_old_task_is_gone() -> None:
    world = World()
    world.node("n1", cpus=4)
    world.node("n2", cpus=1)
    world.service("web", cpus=3)
    world.task("web", 1, node="n1", state=TaskState.RUNNING)
    world.remove_node("n1")
    id = world.task("web", 1)
    world.apply(Update(evolve(world.get(id), origin=Origin.UPDATE)))
    assert why(world, id).change == "node n2 needs 3 CPU, 1 free: run `swarm svc update web --reserve-cpu 1`"
