"""Which nodes may have a task, for each filter: what keeps it off, what is said, what unblocks it."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.model.addresses.published_ports import MESH_PLUGIN, NUMBER_MAX, TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.changes import Create, Delete, Kind
from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import Network
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import FIRST_VERSION, GenericResource, Mount, Platform, Port
from swarm.model.states import Availability, MountType, NodeState, Protocol, PublishMode, Role, TaskState
from swarm.model.versions import FILES_AND_NETWORKS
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
def test_a_node_that_takes_no_new_tasks_is_not_used(availability: Availability) -> None:
    world = World()
    world.node("n1", availability=availability)
    world.node("n2")
    world.service("web")
    world.tasks("web", 2)
    world.run()
    assert world.spread("web") == {"n2": 2}


def test_a_node_taken_down_or_deleted_before_the_task_comes_is_not_used() -> None:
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


def test_no_node_at_all_is_said_without_a_list() -> None:
    world = World()
    world.service("web")
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node"
    world.node("n1")
    world.run()
    assert world.where(id) == "n1"


def test_reservations_too_large_are_explained_and_a_larger_node_takes_the_task() -> None:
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


def test_the_most_frequent_obstacle_comes_first_and_a_single_node_is_singular() -> None:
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
def test_what_a_finished_task_held_is_free_again(state: TaskState) -> None:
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


def test_a_deleted_task_frees_its_place_too() -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    world.service("web", memory=1 * GIB)
    first, second = world.tasks("web", 2)
    world.run()
    world.apply(Delete(Kind.TASK, first))
    world.run()
    assert world.where(second) == "n1"


def test_constraints_are_met_and_a_changed_label_unblocks() -> None:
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


def test_constraints_that_cannot_be_read_keep_the_task_waiting_and_say_so() -> None:
    """The reference would place such a task anywhere."""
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
def test_platforms(platforms: tuple[Platform, ...], expected: set[str]) -> None:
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


def test_a_task_goes_only_where_its_runtime_is_and_never_to_a_node_that_tells_none() -> None:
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
def test_plugins(mounts: tuple[Mount, ...], log: str | None, expected: set[str]) -> None:
    """A node that tells nothing of its engine passes; one that lists no log plugin is not asked for one."""
    world = World()
    world.node("with", engine="20.10", plugins=(("Log", "journald"), ("Volume", "nfs"), ("Volume", "nfs2:latest")))
    world.node("without", engine="20.10", plugins=(("Volume", "local"),))
    world.node("silent")
    world.service("web", mounts=mounts, log=log, image="image", max_replicas=1)
    world.tasks("web", 3)
    world.run()
    assert set(world.spread("web")) == expected


def test_a_missing_plugin_is_said_and_a_node_that_has_it_takes_the_task() -> None:
    world = World()
    world.node("n1", engine="20.10", plugins=(("Volume", "local"),))
    world.service("web", mounts=(volume("nfs"),))
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node (plugin missing on 1 node)"
    world.node("n2", engine="20.10", plugins=(("Volume", "nfs"),))
    world.run()
    assert world.where(id) == "n2"


def test_a_host_port_is_held_once_a_node_and_the_third_task_says_so() -> None:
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
def test_what_fits_once_a_node_holds_for_a_large_service_too(asked: dict[str, Any]) -> None:
    """It has a pool of its own, which is to look whether a node is full."""
    world = World()
    world.nodes(20)
    world.service("web", **asked)
    world.tasks("web", 40)
    world.run()
    assert world.spread("web") == {f"n{number:02d}": 1 for number in range(20)}


def test_only_host_mode_ports_with_a_number_are_exclusive_and_protocols_differ() -> None:
    world = World()
    world.nodes(1)
    for name, port in {
        "tcp": host_port(80),
        "udp": host_port(80, Protocol.UDP),
        "other": host_port(81),
        "any": host_port(0),
    }.items():
        world.service(name, ports=(port,))
        world.tasks(name, 1)
    world.service("late", ports=(host_port(82), host_port(80, Protocol.UDP)))
    (late,) = world.tasks("late", 1)
    world.run()
    assert len(world.store.tasks_of_node(NodeId("n00"))) == 4
    assert world.error(late)


def test_tasks_behind_a_port_of_every_node_go_where_others_reach_them() -> None:
    """Any number of containers fits on a node. Processes listen at its own addresses, so they exclude each other."""
    world = World()
    world.node("able", plugins=(MESH_PLUGIN,), number=1)
    world.node("plain", number=2)
    world.node("new", plugins=(MESH_PLUGIN,))
    world.node("beyond", plugins=(MESH_PLUGIN,), number=NUMBER_MAX + 1)
    published = (host_port(8080, mode=PublishMode.INGRESS),)
    world.service("web", image="nginx", ports=published)
    containers = world.tasks("web", 3)
    world.service("api", ports=(host_port(8081, mode=PublishMode.INGRESS),))
    processes = world.tasks("api", 2)
    world.run()
    assert world.spread("web") == {"able": 3} and len(containers) == 3
    assert world.spread("api") == {"able": 1}
    assert world.error(processes[1]) == (
        "no suitable node (published ports of other nodes not supported on 2 nodes; "
        "addresses yet to be assigned to 1 node; host port taken on 1 node)"
    )


def test_a_port_that_two_tasks_held_stays_taken_while_one_holds_it() -> None:
    """The reference keeps a set of ports: removing one of two holders frees the port."""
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


def test_no_more_replicas_on_a_node_than_the_limit() -> None:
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


def test_the_limit_of_replicas_counts_over_revisions() -> None:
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
    assert world.store.usage(NodeId("n1")).nano_cpus == CORE
    assert ServiceId("web") in world.store.usage(NodeId("n1")).active_by_service


def on_networks() -> World:
    """Two networks, one of them for three nodes, and nodes that differ in what they can do."""
    world = World()
    world.apply(Create(Network("back", 1, "10.64.0.0/16")), Create(Network("small", 2, "10.65.0.0/22")))
    world.node("plain", engine="27.0", number=1)
    world.node("silent")
    world.node("new", plugins=(NETWORK_PLUGIN,))
    world.node("late", plugins=(NETWORK_PLUGIN,), number=4)
    return world


def test_a_task_with_networks_goes_where_containers_can_be_on_all_of_them() -> None:
    world = on_networks()
    world.service("web", networks=("Back",))
    world.service("db", networks=("back", "small"))
    world.service("other", image="nginx")
    world.tasks("web", 3)
    (id,) = world.tasks("db", 1)
    world.tasks("other", 4)
    world.run()
    assert world.spread("web") == {"late": 3}
    assert world.error(id) == (
        "no suitable node (networks of the cluster not available on 3 nodes; addresses yet to be assigned to 1 node)"
    )
    assert len(world.spread("other")) > 1, "a task without networks asks nothing"


def test_a_task_that_waits_for_a_node_with_networks_goes_there_when_it_has_its_number() -> None:
    world = on_networks()
    world.service("db", networks=("small",))
    (id,) = world.tasks("db", 1)
    made = world.task("db", 2, node="new")
    world.run()
    assert world.where(id) == ""
    assert world.error(made) == "the node has no addresses of the cluster's networks yet"
    world.node("new", plugins=(NETWORK_PLUGIN,), number=3)
    world.run()
    assert (world.where(id), world.where(made)) == ("new", "new")


def test_tasks_on_an_encrypted_network_go_only_to_nodes_that_encrypt() -> None:
    world = on_networks()
    world.apply(Create(Network("vault", 3, "10.66.0.0/16", is_encrypted=True)))
    world.service("db", networks=("vault",))
    world.service("web", networks=("back",))
    (id,), (web,) = world.tasks("db", 1), world.tasks("web", 1)
    bound = world.task("db", 2, node="late")
    world.run()
    assert world.where(web) == "late" and world.where(id) == ""
    assert "cannot encrypt, as a network of the service demands: it has no WireGuard" in world.error(bound)
    world.node("late", plugins=(NETWORK_PLUGIN, TUNNEL_PLUGIN), number=4)
    world.run()
    assert world.where(id) == "late"


def test_services_on_networks_of_one_size_share_their_candidates() -> None:
    world = on_networks()
    world.apply(Create(Network("front", 3, "10.66.0.0/16")))
    for name, networks in (("a", ("back",)), ("b", ("front",)), ("c", ("front", "back"))):
        world.service(name, networks=networks)
        world.tasks(name, 1)
    world.run()
    assert world.memory is not None and len(world.memory.needs) == 1


def test_a_node_that_does_not_know_all_that_a_task_gets_is_not_used_until_it_is_upgraded() -> None:
    """It would run the task without its secrets, say, and call that a success."""
    world = World()
    world.node("n1", version=FIRST_VERSION)
    world.service("web", files=("key",))
    world.service("plain")
    (id,), (plain,) = world.tasks("web", 1), world.tasks("plain", 1)
    world.run()
    assert world.where(plain) == "n1"
    assert world.error(id) == "no suitable node (an older version of swarm on 1 node)"
    world.node("n1")
    world.run()
    assert world.where(id) == "n1"


def test_a_node_that_would_open_a_port_to_everybody_or_a_network_to_the_world_is_not_used() -> None:
    """Older versions know neither ports that are open at one address nor internal networks."""
    world = World()
    world.apply(
        Create(Network("vault", 1, "10.64.0.0/16", is_internal=True)), Create(Network("back", 2, "10.65.0.0/16"))
    )
    world.node("n1", number=1, plugins=(NETWORK_PLUGIN,), version=FILES_AND_NETWORKS)
    world.service("local", ports=(Port(80, 80, address="127.0.0.1"),))
    world.service("open", ports=(Port(81, 81),))
    world.service("db", networks=("vault",))
    world.service("web", networks=("back",))
    ids = {name: world.tasks(name, 1)[0] for name in ("local", "open", "db", "web")}
    world.run()
    assert [name for name, id in ids.items() if world.where(id) == "n1"] == ["open", "web"]
    assert (
        world.error(ids["local"]) == world.error(ids["db"]) == "no suitable node (an older version of swarm on 1 node)"
    )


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
def test_an_image_fits_a_machine_whatever_its_kernel_calls_it(image: str, machine: str, fits: bool) -> None:
    world = World()
    world.node("n", platform=Platform(machine, "linux"))
    world.service("web", platforms=(Platform(image, "linux"),))
    ids = world.tasks("web", 1)
    world.run()
    assert (world.get(ids[0]).node_id == "n") is fits
