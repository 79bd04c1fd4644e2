"""Tests each scheduler filter: what keeps a task off a node, the message that it gets, and what unblocks it."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.model.addresses.published_ports import MESH_NODE_NUMBER_MAX, MESH_PLUGIN, TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.changes import Create, Delete, Kind
from swarm.model.features import Feature
from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import Network
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import FIRST_PROTOCOL_VERSION, GenericResource, Mount, Platform, Port
from swarm.model.states import Availability, MountType, NodeState, PortProtocol, PublishMode, Role, TaskState
from tests.plan.scheduler.world import CORE, GIB, World, host_port


@pytest.mark.parametrize("state", [NodeState.UNKNOWN, NodeState.DOWN, NodeState.DISCONNECTED])
def test_a_node_that_is_not_ready_is_not_used_until_it_is(state: NodeState) -> None:
    world = World()
    world.node("n1", state=state)
    world.service("web")
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node (1 node not available for new tasks)"
    world.set_state("n1", NodeState.READY)
    world.run()
    assert world.where(id) == "n1"


@pytest.mark.parametrize("availability", [Availability.PAUSE, Availability.DRAIN])
def test_paused_or_drained_node_is_not_used(availability: Availability) -> None:
    world = World()
    world.node("n1", availability=availability)
    world.node("n2")
    world.service("web")
    world.tasks("web", 2)
    world.run()
    assert world.spread("web") == {"n2": 2}


def test_node_that_went_down_or_was_deleted_earlier_is_not_used() -> None:
    world = World()
    world.nodes(3)
    world.lead()
    world.run()
    world.set_state("n00", NodeState.DOWN)
    world.remove_node("n01")
    world.service("web")
    world.tasks("web", 2)
    world.run()
    assert world.spread("web") == {"n02": 2}


def test_empty_cluster_error_lists_no_obstacles() -> None:
    world = World()
    world.service("web")
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node"
    world.node("n1")
    world.run()
    assert world.where(id) == "n1"


def test_oversized_reservation_is_explained_and_placed_on_a_larger_node() -> None:
    world = World()
    world.node("down", state=NodeState.DOWN)
    world.node("small", memory=1 * GIB)
    world.service("web", memory=2 * GIB)
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node (1 node not available for new tasks; not enough memory on 1 node)"
    reason = world.get(id).reason
    assert reason is not None and reason.code is ReasonCode.NO_NODE
    assert [(part.filter, part.nodes, part.examples) for part in reason.blocked] == [
        ("ready", 1, ("down",)),
        ("resources", 1, ("small",)),
    ]
    world.node("large", memory=4 * GIB)
    world.run()
    assert world.where(id) == "large"


def test_error_lists_most_frequent_obstacle_first_with_correct_plurals() -> None:
    world = World()
    world.nodes(3, "far")
    world.node("down", state=NodeState.DOWN)
    world.service("web", constraints=("node.labels.zone==a",))
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node (constraints not met on 3 nodes; 1 node not available for new tasks)"


def test_cpus_memory_and_generic_resources_are_never_exceeded() -> None:
    world = World()
    world.node("cpu", cpus=2, memory=64 * GIB, generic=(GenericResource("gpu", 9),))
    world.node("mem", cpus=64, memory=1 * GIB, generic=(GenericResource("gpu", 9),))
    world.node("gpu", cpus=64, memory=64 * GIB, generic=(GenericResource("gpu", 2, ("a", "b")),))
    world.node("none", cpus=64, memory=64 * GIB)
    world.service("web", cpus=1, memory=1 * GIB, generic=(GenericResource("gpu", 1),))
    world.tasks("web", 9)
    world.run()
    assert world.spread("web") == {"cpu": 2, "gpu": 2, "mem": 1}
    held = [world.get(task.id).generic for task in world.store.tasks_of_node(NodeId("gpu"))]
    assert sorted(items.items for ((items),) in held) == [("a",), ("b",)]


def test_a_memory_limited_node_gets_only_what_fits_although_it_is_less_loaded() -> None:
    world = World()
    world.node("small", memory=1 * GIB)
    world.node("large", memory=64 * GIB)
    world.service("other")
    for slot in range(5):
        world.task("other", slot + 1, node="large", state=TaskState.RUNNING)
    world.service("web", memory=1 * GIB)
    world.tasks("web", 4)
    world.run()
    assert world.spread("web") == {"large": 3, "small": 1}


@pytest.mark.parametrize("state", [TaskState.COMPLETE, TaskState.FAILED, TaskState.SHUTDOWN])
def test_finished_task_releases_its_reservation(state: TaskState) -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    world.service("web", memory=1 * GIB)
    first, second = world.tasks("web", 2)
    world.run()
    assert world.where(first) == "n1"
    assert world.error(second)
    world.status(first, TaskState.RUNNING)
    assert world.run() == 0
    world.desire(first, TaskState.SHUTDOWN)
    world.wait(2.0)
    assert world.where(second) == "", "a task that is being stopped still holds what it reserved"
    world.status(first, state)
    world.run()
    assert world.where(second) == "n1"


def test_deleted_task_releases_its_reservation() -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    world.service("web", memory=1 * GIB)
    first, second = world.tasks("web", 2)
    world.run()
    world.apply(Delete(Kind.TASK, first))
    world.run()
    assert world.where(second) == "n1"


def test_task_waits_for_its_constraints_and_a_label_change_unblocks_it() -> None:
    world = World()
    world.node("n1", labels={"zone": "b"})
    world.node("n2")
    world.service("web", constraints=("node.labels.zone == a", "node.role != manager"))
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node (constraints not met on 2 nodes)"
    world.node("n2", labels={"zone": "A"}, role=Role.MANAGER)
    world.run()
    assert world.where(id) == ""
    world.node("n2", labels={"zone": "A"})
    world.run()
    assert world.where(id) == "n2"


def test_unparsable_constraints_keep_the_task_pending_with_an_error() -> None:
    """SwarmKit would place such a task on any node."""
    world = World()
    world.nodes(1)
    world.service("web", constraints=("zone a",))
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node (constraints not met on 1 node)"


@pytest.mark.parametrize(
    ("platforms", "expected"),
    [
        ((), {"x86", "arm", "bare"}),
        ((Platform("amd64", "linux"),), {"x86"}),
        ((Platform("x86_64", "linux"),), {"x86"}),
        ((Platform("arm64", ""),), {"arm"}),
        ((Platform("aarch64", "Linux"),), {"arm"}),
        ((Platform("", "linux"),), {"x86", "arm"}),
        ((Platform("s390x", "linux"), Platform("amd64", "linux")), {"x86"}),
        ((Platform("", ""),), {"x86", "arm"}),
        ((Platform("amd64", "windows"),), set()),
    ],
)
def test_task_is_placed_only_on_matching_platforms(platforms: tuple[Platform, ...], expected: set[str]) -> None:
    world = World()
    world.node("x86", platform=Platform("x86_64", "linux"))
    world.node("arm", platform=Platform("arm64", "linux"))
    world.node("bare", platform=Platform())
    world.service("web", platforms=platforms, max_replicas=1)
    ids = world.tasks("web", 3)
    world.run()
    assert set(world.spread("web")) == expected
    if not expected:
        assert world.error(ids[0]) == "no suitable node (platform not supported on 3 nodes)"


def test_task_is_placed_only_on_a_node_that_reports_its_runtime() -> None:
    world = World()
    world.node("unknown", executors=())
    world.node("process", executors=("process",))
    world.service("web", image="nginx")
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node (containers cannot run on 2 nodes)"
    world.node("docker", executors=("docker", "process"))
    world.run()
    assert world.where(id) == "docker"


def volume(driver: str, type: MountType = MountType.VOLUME) -> Mount:
    return Mount("/data", "data", type, driver=driver)


@pytest.mark.parametrize(
    ("mounts", "log", "expected"),
    [
        ((volume("nfs"),), None, {"with", "silent"}),
        ((volume("nfs2"),), None, {"with", "silent"}),
        ((volume("ceph"),), None, {"silent"}),
        ((volume("local"),), None, {"with", "without", "silent"}),
        ((volume(""),), None, {"with", "without", "silent"}),
        ((volume("nfs", MountType.BIND),), None, {"with", "without", "silent"}),
        ((), "journald", {"with", "without", "silent"}),
        ((), "splunk", {"without", "silent"}),
        ((), "none", {"with", "without", "silent"}),
        ((), "", {"with", "without", "silent"}),
    ],
)
def test_task_is_placed_only_on_nodes_with_its_plugins(
    mounts: tuple[Mount, ...], log: str | None, expected: set[str]
) -> None:
    """A node that reports nothing about its engine passes. A node that lists no log plugins is not checked for one."""
    world = World()
    world.node("with", engine="20.10", plugins=(("Log", "journald"), ("Volume", "nfs"), ("Volume", "nfs2:latest")))
    world.node("without", engine="20.10", plugins=(("Volume", "local"),))
    world.node("silent")
    world.service("web", replicas=3, mounts=mounts, log=log, image="image", max_replicas=1)
    world.tasks("web", 3)
    world.run()
    assert set(world.spread("web")) == expected


def test_missing_plugin_is_reported_until_a_node_has_it() -> None:
    world = World()
    world.node("n1", engine="20.10", plugins=(("Volume", "local"),))
    world.service("web", mounts=(volume("nfs"),))
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node (plugin missing on 1 node)"
    world.node("n2", engine="20.10", plugins=(("Volume", "nfs"),))
    world.run()
    assert world.where(id) == "n2"


def test_host_port_allows_one_task_per_node_and_blocks_the_rest() -> None:
    world = World()
    world.nodes(2)
    world.service("web", ports=(host_port(8080),))
    ids = world.tasks("web", 3)
    world.run()
    assert world.spread("web") == {"n00": 1, "n01": 1}
    assert world.error(ids[2]) == "no suitable node (host port taken on 2 nodes)"
    world.status(ids[0], TaskState.SHUTDOWN, TaskState.SHUTDOWN)
    world.run()
    assert world.where(ids[2]) == "n00"


@pytest.mark.parametrize("asked", [{"ports": (host_port(8080),)}, {"max_replicas": 1}, {"cpus": 9}])
def test_one_per_node_limits_also_apply_to_a_large_service(asked: dict[str, Any]) -> None:
    """A large service has its own pool, which must also check whether a node is full."""
    world = World()
    world.nodes(20)
    world.service("web", **asked)
    world.tasks("web", 40)
    world.run()
    assert world.spread("web") == {f"n{number:02d}": 1 for number in range(20)}


def test_host_ports_conflict_only_on_the_same_number_and_protocol() -> None:
    world = World()
    world.nodes(1)
    for name, port in {
        "tcp": host_port(80),
        "udp": host_port(80, PortProtocol.UDP),
        "other": host_port(81),
        "any": host_port(0),
    }.items():
        world.service(name, ports=(port,))
        world.tasks(name, 1)
    world.service("late", ports=(host_port(82), host_port(80, PortProtocol.UDP)))
    (late,) = world.tasks("late", 1)
    world.run()
    assert len(world.store.tasks_of_node(NodeId("n00"))) == 4
    assert world.error(late)


def test_tasks_with_an_ingress_port_are_placed_only_on_mesh_nodes() -> None:
    """Any number of containers fit on a node. Processes listen on the node's own addresses, so they conflict with each
    other.
    """
    world = World()
    world.node("able", plugins=(MESH_PLUGIN,), number=1)
    world.node("plain", number=2)
    world.node("new", plugins=(MESH_PLUGIN,))
    world.node("beyond", plugins=(MESH_PLUGIN,), number=MESH_NODE_NUMBER_MAX + 1)
    published = (host_port(8080, mode=PublishMode.INGRESS),)
    world.service("web", image="nginx", ports=published)
    containers = world.tasks("web", 3)
    world.service("api", ports=(host_port(8081, mode=PublishMode.INGRESS),))
    processes = world.tasks("api", 2)
    world.run()
    assert world.spread("web") == {"able": 3} and len(containers) == 3
    assert world.spread("api") == {"able": 1}
    assert world.error(processes[1]) == (
        "no suitable node (routing mesh not available on 2 nodes; "
        "addresses not yet assigned to 1 node; host port taken on 1 node)"
    )


def test_port_held_by_two_tasks_stays_taken_until_both_stop() -> None:
    """SwarmKit keeps a set of ports, so removing one of two holders frees the port."""
    world = World()
    world.nodes(1)
    world.service("web", ports=(host_port(80),))
    holders = [world.task("web", slot, node="n00", state=TaskState.RUNNING) for slot in (1, 2)]
    (id,) = world.tasks("web", 1)
    world.run()
    world.status(holders[0], TaskState.SHUTDOWN, TaskState.SHUTDOWN)
    world.wait(2.0)
    assert world.where(id) == ""
    world.status(holders[1], TaskState.SHUTDOWN, TaskState.SHUTDOWN)
    world.run()
    assert world.where(id) == "n00"


def test_max_replicas_per_node_is_enforced() -> None:
    world = World()
    world.nodes(2)
    world.service("web", max_replicas=1)
    ids = world.tasks("web", 3)
    world.run()
    assert world.spread("web") == {"n00": 1, "n01": 1}
    assert world.error(ids[2]) == "no suitable node (limit of replicas per node reached on 2 nodes)"
    world.desire(ids[1], TaskState.SHUTDOWN)
    world.run()
    assert world.where(ids[2]) == "n01", "a task that is being stopped is no replica any more"


def test_max_replicas_per_node_counts_all_revisions() -> None:
    world = World()
    world.nodes(2)
    world.service("web", max_replicas=1)
    world.tasks("web", 1)
    world.run()
    world.service("web", max_replicas=1)
    old_and_new = world.tasks("web", 2)
    world.run()
    assert world.spread("web") == {"n00": 1, "n01": 1}
    assert world.error(old_and_new[1])


def test_reserved_amounts_are_exact() -> None:
    world = World()
    world.node("n1", cpus=1, memory=1 * GIB)
    world.service("web", cpus=0.1, memory=GIB // 10)
    world.tasks("web", 11)
    world.run()
    assert world.spread("web") == {"n1": 10}
    assert world.store.get_node_usage(NodeId("n1")).nano_cpus == CORE
    assert ServiceId("web") in world.store.get_node_usage(NodeId("n1")).active_by_service


def world_with_networks() -> World:
    """Return a world with two networks, one of them sized for three nodes, and nodes with different capabilities."""
    world = World()
    world.apply(Create(Network("back", 1, "10.64.0.0/16")), Create(Network("small", 2, "10.65.0.0/22")))
    world.node("plain", engine="27.0", number=1)
    world.node("silent")
    world.node("new", plugins=(NETWORK_PLUGIN,))
    world.node("late", plugins=(NETWORK_PLUGIN,), number=4)
    return world


def test_task_is_placed_only_on_nodes_that_can_join_all_its_networks() -> None:
    world = world_with_networks()
    world.service("web", networks=("Back",))
    world.service("db", networks=("back", "small"))
    world.service("other", image="nginx")
    world.tasks("web", 3)
    (id,) = world.tasks("db", 1)
    world.tasks("other", 4)
    world.run()
    assert world.spread("web") == {"late": 3}
    assert world.error(id) == (
        "no suitable node (overlay networks not available on 3 nodes; addresses not yet assigned to 1 node)"
    )
    assert len(world.spread("other")) > 1, "a task without networks asks nothing"


def test_pending_network_task_is_placed_once_the_node_has_a_number() -> None:
    world = world_with_networks()
    world.service("db", networks=("small",))
    (id,) = world.tasks("db", 1)
    made = world.task("db", 2, node="new")
    world.run()
    assert world.where(id) == ""
    assert world.error(made) == "the node has no overlay network addresses yet"
    world.node("new", plugins=(NETWORK_PLUGIN,), number=3)
    world.run()
    assert (world.where(id), world.where(made)) == ("new", "new")


def test_tasks_on_an_encrypted_network_go_only_to_nodes_that_encrypt() -> None:
    world = world_with_networks()
    world.apply(Create(Network("vault", 3, "10.66.0.0/16", is_encrypted=True)))
    world.service("db", networks=("vault",))
    world.service("web", networks=("back",))
    (id,), (web,) = world.tasks("db", 1), world.tasks("web", 1)
    bound = world.task("db", 2, node="late")
    world.run()
    assert world.where(web) == "late" and world.where(id) == ""
    assert (
        "cannot encrypt traffic, which one of the service's networks requires: WireGuard is not available"
        in world.error(bound)
    )
    world.node("late", plugins=(NETWORK_PLUGIN, TUNNEL_PLUGIN), number=4)
    world.run()
    assert world.where(id) == "late"


def test_services_on_equally_sized_networks_share_their_candidate_nodes() -> None:
    world = world_with_networks()
    world.apply(Create(Network("front", 3, "10.66.0.0/16")))
    for name, networks in (("a", ("back",)), ("b", ("front",)), ("c", ("front", "back"))):
        world.service(name, networks=networks)
        world.tasks(name, 1)
    world.run()
    assert world.memory is not None and len(world.memory.needs) == 1


def test_node_too_old_for_the_task_is_not_used_until_upgraded() -> None:
    """The node would otherwise run the task without its secrets, for example, and report success."""
    world = World()
    world.node("n1", version=FIRST_PROTOCOL_VERSION)
    world.service("web", files=("key",))
    world.service("plain")
    (id,), (plain,) = world.tasks("web", 1), world.tasks("plain", 1)
    world.run()
    assert world.where(plain) == "n1"
    assert world.error(id) == "no suitable node (swarm version too old on 1 node)"
    world.node("n1")
    world.run()
    assert world.where(id) == "n1"


def test_older_node_is_not_used_for_address_bound_ports_or_internal_networks() -> None:
    """Older versions support neither ports bound to a single address nor internal networks, and would expose both."""
    world = World()
    world.apply(
        Create(Network("vault", 1, "10.64.0.0/16", is_internal=True)), Create(Network("back", 2, "10.65.0.0/16"))
    )
    world.node("n1", number=1, plugins=(NETWORK_PLUGIN,), version=Feature.FILES_AND_NETWORKS)
    world.service("local", ports=(Port(80, 80, address="127.0.0.1"),))
    world.service("open", ports=(Port(81, 81),))
    world.service("db", networks=("vault",))
    world.service("web", networks=("back",))
    ids = {name: world.tasks(name, 1)[0] for name in ("local", "open", "db", "web")}
    world.run()
    assert [name for name, id in ids.items() if world.where(id) == "n1"] == ["open", "web"]
    assert world.error(ids["local"]) == world.error(ids["db"]) == "no suitable node (swarm version too old on 1 node)"


@pytest.mark.parametrize(
    ("image", "machine", "fits"),
    [
        ("arm", "armv7l", True),
        ("arm", "armv6l", True),
        ("arm", "aarch64", False),
        ("386", "i686", True),
        ("386", "x86_64", False),
        ("amd64", "x86_64", True),
        ("arm64", "aarch64", True),
        ("riscv64", "riscv64", True),
    ],
)
def test_image_architecture_matches_the_kernels_machine_name(image: str, machine: str, fits: bool) -> None:
    world = World()
    world.node("n", platform=Platform(machine, "linux"))
    world.service("web", platforms=(Platform(image, "linux"),))
    ids = world.tasks("web", 1)
    world.run()
    assert (world.get(ids[0]).node_id == "n") is fits
