"""Tests for converting the services of a Docker Swarm, as its API returns them, into services of this cluster."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.docker_api.files import RequestedFile
from swarm.docker_api.swarm_import import (
    DockerSwarmState,
    ImportableService,
    UnimportableService,
    convert_services,
    describe_held_resources,
    list_import_notes,
    pin_to_volume_node,
)
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.specs import (
    ContainerSpec,
    FileReference,
    Global,
    HealthCheck,
    Mount,
    NetworkAttachment,
    Placement,
    Port,
    Replicated,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import EndpointMode, FileKind, MountType, UpdateOrder
from swarm.runtime.errors import SwarmError

FILE = {"UID": "0", "GID": "0"}
SPEC: dict[str, Any] = {
    "Name": "web",
    "Labels": {"x": "y"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "nginx:1",
            "Init": False,
            "Mounts": [{"Type": "volume", "Source": "v", "Target": "/v"}],
            "Healthcheck": {"Test": ["CMD-SHELL", "true"]},
            "DNSConfig": {},
            "Secrets": [{"File": {"Name": "pw", **FILE, "Mode": 292}, "SecretID": "w6nq0", "SecretName": "pw"}],
            "Configs": [{"File": {"Name": "/x", **FILE, "Mode": 256}, "ConfigID": "xd78o", "ConfigName": "cf"}],
            "Isolation": "default",
        },
        "Resources": {"Limits": {"MemoryBytes": 67108864}, "Reservations": {}},
        "Placement": {"Constraints": ["node.role==manager"]},
        "Networks": [{"Target": "zoxg6"}],
        "ForceUpdate": 3,
        "Runtime": "container",
    },
    "Mode": {"Replicated": {"Replicas": 2}},
    "UpdateConfig": {
        "Parallelism": 1,
        "FailureAction": "pause",
        "Monitor": 5000000000,
        "MaxFailureRatio": 0,
        "Order": "start-first",
    },
    "EndpointSpec": {
        "Mode": "vip",
        "Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}],
    },
}
SWARM = DockerSwarmState(
    services=[{"ID": "9kpau", "Spec": SPEC}],
    networks=[
        {
            "Name": "back",
            "Id": "zoxg6",
            "Scope": "swarm",
            "Driver": "overlay",
            "IPAM": {
                "Driver": "default",
                "Options": None,
                "Config": [{"Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1"}],
            },
            "Options": {"com.docker.network.driver.overlay.vxlanid_list": "4097"},
            "Labels": {"a": "b"},
            "Attachable": True,
        }
    ],
    secrets=[{"ID": "w6nq0", "Spec": {"Name": "pw", "Labels": {}}}],
    configs=[{"ID": "xd78o", "Spec": {"Name": "cf", "Labels": {}, "Data": "eAo="}}],
)


def test_imported_service_includes_its_networks_configs_and_secrets() -> None:
    (found,) = convert_services(SWARM)
    container = ContainerSpec(
        "nginx:1", init=False, mounts=(Mount("/v", "v"),), health=HealthCheck(("CMD-SHELL", "true"))
    )
    task = TaskSpec(
        container,
        resources=ResourceRequirements(Resources(memory_bytes=64 << 20)),
        placement=Placement(("node.role==manager",)),
        files=(FileReference(FileKind.SECRET, "pw"), FileReference(FileKind.CONFIG, "cf", target="/x", mode=0o400)),
        networks=(NetworkAttachment("back"),),
    )
    spec = ServiceSpec(
        "web",
        task,
        Replicated(2),
        {"x": "y"},
        UpdateConfig(order=UpdateOrder.START_FIRST),
        ports=(Port(80, 8080, is_mode_open=True),),
        endpoint_mode=EndpointMode.AUTO,
    )
    network = NetworkSpec("back", labels={"a": "b"}, is_attachable=True)
    assert found == ImportableService(spec, (network,), (RequestedFile("cf", {}, b"x\n"),), ("pw",), "9kpau")


def test_service_that_cannot_be_imported_reports_the_reason() -> None:
    plugin = {"Name": "a", "TaskTemplate": {"Runtime": "plugin", "PluginSpec": {"Remote": "x"}}}
    lost = {"Name": "b", "TaskTemplate": {"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "gone"}]}}
    assert convert_services(DockerSwarmState([{"ID": "1", "Spec": lost}, {"ID": "2", "Spec": plugin}])) == [
        UnimportableService("a", "TaskTemplate.PluginSpec.Remote: this setting is not supported here"),
        UnimportableService("b", "network gone no longer exists"),
    ]


@pytest.mark.parametrize("driver", ["macvlan", "ipvlan", "bridge", "weaveworks/net-plugin:latest"])
def test_service_on_a_network_of_another_driver_is_refused(driver: str) -> None:
    (found,) = convert_services(evolve(SWARM, networks=[{**SWARM.networks[0], "Driver": driver}]))
    assert isinstance(found, UnimportableService) and f"network back uses the {driver} driver" in found.why


def test_imported_network_keeps_ipv6() -> None:
    (found,) = convert_services(evolve(SWARM, networks=[{**SWARM.networks[0], "EnableIPv6": True}]))
    assert isinstance(found, ImportableService) and found.networks[0].has_ipv6


def test_imported_service_lists_nodes_with_unfinished_tasks() -> None:
    states = {"m1": "running", "m2": "shutdown", "m3": "preparing", "m4": "failed"}
    tasks = [{"ServiceID": "9kpau", "NodeID": f"id-{node}", "Status": {"State": it}} for node, it in states.items()]
    nodes = [{"ID": f"id-{node}", "Description": {"Hostname": node}} for node in states]
    (found,) = convert_services(evolve(SWARM, tasks=[*tasks, {**tasks[0], "ServiceID": "other"}], nodes=nodes))
    assert isinstance(found, ImportableService)
    assert found.runs_on == ("m1", "m3")


# --- running alongside the original service ------------------------------------------------------------------------
def make_imported_service(
    *ports: Port, mounts: tuple[Mount, ...] = (), runs_on: tuple[str, ...] = ("m1",), **more: Any
) -> ImportableService:
    return ImportableService(
        ServiceSpec("kv", TaskSpec(ContainerSpec("redis:7", mounts=mounts)), ports=ports, **more), runs_on=runs_on
    )


@pytest.mark.parametrize(
    ("each", "words"),
    [
        (
            make_imported_service(mounts=(Mount("/data", "kv"), Mount("/x", "/srv/x", MountType.BIND))),
            "writes to volume kv, /srv/x",
        ),
        (make_imported_service(mounts=(Mount("/data", "kv"),), runs_on=()), ""),
        (make_imported_service(mounts=(Mount("/data", "kv", read_only=True),)), ""),
        (make_imported_service(Port(80, 8080)), "has port 8080"),
        (make_imported_service(Port(80, 8080, is_mode_open=True)), ""),
        (make_imported_service(Port(80)), ""),
        (
            make_imported_service(Port(80, 8080), mounts=(Mount("/data", "kv"),)),
            "writes to volume kv and has port 8080",
        ),
    ],
)
def test_service_that_cannot_run_twice_reports_its_volumes_and_ports(each: ImportableService, words: str) -> None:
    assert describe_held_resources(each) == words


def test_imported_service_is_pinned_to_the_node_with_its_volume() -> None:
    each = make_imported_service(mounts=(Mount("/data", "kv"),))
    spec = pin_to_volume_node(each, {"m1", "m2"})
    assert spec.task.placement.constraints == ("node.hostname==m1",)
    assert list(list_import_notes(each, spec)) == ["pinned to node m1, which holds the service's volume kv"]
    assert pin_to_volume_node(each, {"m1"}) is each.spec, "there is no other node"
    with pytest.raises(SwarmError, match=r"the service's volume kv is on m1, which is not a node of this cluster"):
        pin_to_volume_node(each, {"m2"})
    for other in (
        make_imported_service(mounts=(Mount("/data", "kv", driver="nfs"),)),
        make_imported_service(mounts=(Mount("/data", "kv"),), mode=Global()),
        make_imported_service(mounts=(Mount("/data", "kv"),), runs_on=("m1", "m2")),
        make_imported_service(),
    ):
        assert pin_to_volume_node(other, {"m1", "m2"}) is other.spec


def test_stopped_service_gets_a_hint_to_start_on_its_volumes_node() -> None:
    stopped = make_imported_service(mounts=(Mount("/data", "kv"),), runs_on=(), mode=Replicated(0))
    (note,) = list_import_notes(stopped, stopped.spec)
    assert note.endswith(
        "`swarm svc update kv --replicas 1 --constraint-add node.hostname==NODE`, where NODE is the node that holds volume kv"
    )


@pytest.mark.parametrize(("written", "resolved"), [("logins", "shop_logins"), ("company", "company")])
def test_imported_route_needs_the_auth_secret_of_its_stack(written: str, resolved: str) -> None:
    labels = {"com.docker.stack.namespace": "shop", "swarm.routes": f"a.example:80,auth={written}"}
    spec = {"Name": "shop_web", "Labels": labels, "TaskTemplate": {"ContainerSpec": {"Image": "x"}}}
    secrets = [{"ID": "1", "Spec": {"Name": "shop_logins"}}]
    (found,) = convert_services(DockerSwarmState([{"ID": "2", "Spec": spec}], secrets=secrets))
    assert isinstance(found, ImportableService)
    assert ([route.auth for route in found.spec.routes], found.secrets) == ([resolved], (resolved,))
