"""Services of a Docker Swarm, as its API showed them, become services here."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.docker_api.files import SentFile
from swarm.docker_api.swarm_import import DockerSwarm, Moved, Unmoved, at_its_data, held, moved, notes
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.specs import (
    ContainerSpec,
    FileUse,
    Global,
    HealthCheck,
    Mount,
    NetworkUse,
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
SWARM = DockerSwarm(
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


def test_a_service_comes_with_everything_that_it_uses() -> None:
    (found,) = moved(SWARM)
    container = ContainerSpec(
        "nginx:1", init=False, mounts=(Mount("/v", "v"),), health=HealthCheck(("CMD-SHELL", "true"))
    )
    task = TaskSpec(
        container,
        resources=ResourceRequirements(Resources(memory_bytes=64 << 20)),
        placement=Placement(("node.role==manager",)),
        files=(FileUse(FileKind.SECRET, "pw"), FileUse(FileKind.CONFIG, "cf", target="/x", mode=0o400)),
        networks=(NetworkUse("back"),),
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
    assert found == Moved(spec, (network,), (SentFile("cf", {}, b"x\n"),), ("pw",), "9kpau")


def test_a_service_that_cannot_run_here_says_why() -> None:
    plugin = {"Name": "a", "TaskTemplate": {"Runtime": "plugin", "PluginSpec": {"Remote": "x"}}}
    lost = {"Name": "b", "TaskTemplate": {"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "gone"}]}}
    assert moved(DockerSwarm([{"ID": "1", "Spec": lost}, {"ID": "2", "Spec": plugin}])) == [
        Unmoved("a", "TaskTemplate.PluginSpec.Remote: this setting is not supported here"),
        Unmoved("b", "network gone is gone"),
    ]


def test_a_service_runs_where_it_has_tasks_that_have_not_ended() -> None:
    states = {"m1": "running", "m2": "shutdown", "m3": "preparing", "m4": "failed"}
    tasks = [{"ServiceID": "9kpau", "NodeID": f"id-{node}", "Status": {"State": it}} for node, it in states.items()]
    nodes = [{"ID": f"id-{node}", "Description": {"Hostname": node}} for node in states]
    (found,) = moved(evolve(SWARM, tasks=[*tasks, {**tasks[0], "ServiceID": "other"}], nodes=nodes))
    assert isinstance(found, Moved)
    assert found.runs_on == ("m1", "m3")


# --- beside its old self -------------------------------------------------------------------------------------------
def there(*ports: Port, mounts: tuple[Mount, ...] = (), runs_on: tuple[str, ...] = ("m1",), **more: Any) -> Moved:
    return Moved(
        ServiceSpec("kv", TaskSpec(ContainerSpec("redis:7", mounts=mounts)), ports=ports, **more), runs_on=runs_on
    )


@pytest.mark.parametrize(
    ("each", "words"),
    [
        (there(mounts=(Mount("/data", "kv"), Mount("/x", "/srv/x", MountType.BIND))), "writes to volume kv, /srv/x"),
        (there(mounts=(Mount("/data", "kv"),), runs_on=()), ""),
        (there(mounts=(Mount("/data", "kv", read_only=True),)), ""),
        (there(Port(80, 8080)), "has port 8080"),
        (there(Port(80, 8080, is_mode_open=True)), ""),
        (there(Port(80)), ""),
        (there(Port(80, 8080), mounts=(Mount("/data", "kv"),)), "writes to volume kv and has port 8080"),
    ],
)
def test_what_cannot_run_twice_says_what_it_holds(each: Moved, words: str) -> None:
    assert held(each) == words


def test_a_service_begins_where_its_volume_is() -> None:
    each = there(mounts=(Mount("/data", "kv"),))
    spec = at_its_data(each, {"m1", "m2"})
    assert spec.task.placement.constraints == ("node.hostname==m1",)
    assert list(notes(each, spec)) == ["bound to m1, which has its volume kv"]
    assert at_its_data(each, {"m1"}) is each.spec, "there is no other node"
    with pytest.raises(SwarmError, match=r"its volume kv is on m1, which is not a node of this cluster"):
        at_its_data(each, {"m2"})
    for other in (
        there(mounts=(Mount("/data", "kv", driver="nfs"),)),
        there(mounts=(Mount("/data", "kv"),), mode=Global()),
        there(mounts=(Mount("/data", "kv"),), runs_on=("m1", "m2")),
        there(),
    ):
        assert at_its_data(other, {"m1", "m2"}) is other.spec


def test_a_service_without_replicas_says_how_it_starts_at_its_data() -> None:
    stopped = there(mounts=(Mount("/data", "kv"),), runs_on=(), mode=Replicated(0))
    (note,) = notes(stopped, stopped.spec)
    assert note.endswith(
        "swarm svc update kv --replicas 1 --constraint-add node.hostname==NODE, which has its volume kv"
    )
