"""Tests the translation of a service spec into the engine's container configuration."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.executors.base import (
    ExecutorError,
    Workload,
)
from swarm.executors.docker.config import build_container_config, list_volumes_to_create
from swarm.executors.docker.task_volumes import add_inherited_volumes, describe_option_mismatch
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import (
    BIND_CREATE_SOURCE,
    BIND_NONRECURSIVE,
    ContainerSpec,
    GenericResource,
    HealthCheck,
    Isolation,
    LogDriver,
    Mount,
    Port,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import MountType, NetworkMode, PidMode, PortProtocol, PublishMode

IDS = TaskId("t1"), ServiceId("s1"), RevisionNumber(4), Slot(2), NodeId("n1")


def config(spec: ContainerSpec, **more: Any) -> Any:
    resources = more.pop("resources", ResourceRequirements())
    task = TaskSpec(spec, resources, log_driver=more.pop("log_driver", None))
    generic = (GenericResource("gpu", 2, ("a", "b")), GenericResource("slot", 3))
    return build_container_config(Workload(*IDS, "here", ServiceSpec("web", task, **more), generic), spec)


def test_minimal_spec_produces_default_config() -> None:
    found = config(ContainerSpec("nginx"))
    assert found == {
        "Image": "nginx",
        "Env": ["DOCKER_RESOURCE_GPU=a,b", "DOCKER_RESOURCE_SLOT=3"],
        "Labels": {
            "swarm.task.id": "t1",
            "swarm.task.name": "web.2.t1",
            "swarm.node.id": "n1",
            "swarm.service.id": "s1",
            "swarm.service.name": "web",
            "swarm.service.revision": "4",
            "com.docker.swarm.task": "",
            "com.docker.swarm.task.id": "t1",
            "com.docker.swarm.task.name": "web.2.t1",
            "com.docker.swarm.node.id": "n1",
            "com.docker.swarm.service.id": "s1",
            "com.docker.swarm.service.name": "web",
            "swarm.volumes": "",
        },
        "Tty": False,
        "OpenStdin": False,
        "StopTimeout": 10,
        "HostConfig": {"RestartPolicy": {"Name": "no"}, "NetworkMode": "default"},
    }


def test_every_spec_field_is_mapped_to_config() -> None:
    spec = ContainerSpec(
        "nginx",
        command=("run",),
        args=("a", "b"),
        env=("A=1", "B"),
        dir="/srv",
        user="www:www",
        groups=("audio",),
        hostname="box",
        labels={"mine": "1", "swarm.task.id": "forged"},
        mounts=(
            Mount("/data", "vol", labels={"l": "1"}, driver="nfs", driver_options={"o": "v"}, options=("nocopy",)),
            Mount("/part", "vol", subpath="a/b"),
            Mount("/etc/x", "/host/x", MountType.BIND, read_only=True, options=("rslave",)),
            Mount("/tmp", type=MountType.TMPFS, tmpfs_size_bytes=1 << 20, tmpfs_mode=0o1777, options=("exec",)),
        ),
        stop_signal="SIGINT",
        tty=True,
        open_stdin=True,
        read_only=True,
        init=True,
        stop_grace_s=90.5,
        hosts=("10.0.0.1 db db.local", "cache:10.0.0.2", "v6:fe80::1"),
        cap_add=("NET_ADMIN",),
        cap_drop=("ALL",),
        security_opt=("no-new-privileges=true",),
        sysctls={"net.core.somaxconn": "1024"},
        ulimits=("nofile=100:200", "core=-1"),
        pid=PidMode.HOST,
        dns=("192.0.2.53",),
        dns_search=("a.example",),
        dns_options=("timeout:1",),
        health=HealthCheck(("CMD", "true"), 1.5, 2, 3, 4, 5),
        oom_score_adj=-9,
        devices=("/dev/sda:/dev/xvda:rw",),
        isolation=Isolation(True, "host", "host", "private", "host", "runsc", "device=a,b"),
    )
    found = config(
        spec,
        resources=ResourceRequirements(Resources(1_500_000_000, 64 << 20), pids_limit=9),
        log_driver=LogDriver("json-file", {"max-size": "1m"}),
        ports=(
            Port(80, 8080),
            Port(80, 8081),
            Port(53, 0, PortProtocol.UDP, address="127.0.0.1"),
            Port(443, 443, mode=PublishMode.INGRESS),
        ),
    )
    assert found["Entrypoint"] == ["run"]
    assert found["Cmd"] == ["a", "b"]
    assert found["Env"][-2:] == ["A=1", "B"]
    assert (found["WorkingDir"], found["User"], found["Hostname"]) == ("/srv", "www:www", "box")
    assert found["Labels"]["mine"] == "1"
    assert found["Labels"]["swarm.task.id"] == "t1"
    assert (found["StopSignal"], found["StopTimeout"]) == ("SIGINT", 91)
    assert found["Tty"] is found["OpenStdin"] is True
    assert found["ExposedPorts"] == {"80/tcp": {}, "53/udp": {}}
    assert found["Healthcheck"] == {
        "Test": ["CMD", "true"],
        "Interval": 1_500_000_000,
        "Timeout": 2_000_000_000,
        "Retries": 3,
        "StartPeriod": 4_000_000_000,
        "StartInterval": 5_000_000_000,
    }
    assert found["HostConfig"] == {
        "RestartPolicy": {"Name": "no"},
        "NetworkMode": "default",
        "Memory": 64 << 20,
        "CpuPeriod": 100_000,
        "CpuQuota": 150_000,
        "PidsLimit": 9,
        "Privileged": True,
        "IpcMode": "host",
        "UsernsMode": "host",
        "CgroupnsMode": "private",
        "UTSMode": "host",
        "Runtime": "runsc",
        "DeviceRequests": [{"DeviceIDs": ["a", "b"], "Capabilities": [["gpu"]]}],
        "OomScoreAdj": -9,
        "Devices": [{"PathOnHost": "/dev/sda", "PathInContainer": "/dev/xvda", "CgroupPermissions": "rw"}],
        "ReadonlyRootfs": True,
        "Init": True,
        "PidMode": "host",
        "Dns": ["192.0.2.53"],
        "DnsSearch": ["a.example"],
        "DnsOptions": ["timeout:1"],
        "GroupAdd": ["audio"],
        "CapAdd": ["NET_ADMIN"],
        "CapDrop": ["ALL"],
        "SecurityOpt": ["no-new-privileges=true"],
        "Ulimits": [{"Name": "nofile", "Soft": 100, "Hard": 200}, {"Name": "core", "Soft": -1, "Hard": -1}],
        "ExtraHosts": ["db:10.0.0.1", "db.local:10.0.0.1", "cache:10.0.0.2", "v6:fe80::1"],
        "Mounts": [
            {
                "Type": "volume",
                "Source": "vol",
                "Target": "/data",
                "ReadOnly": False,
                "VolumeOptions": {
                    "Labels": {"l": "1"},
                    "NoCopy": True,
                    "DriverConfig": {"Name": "nfs", "Options": {"o": "v"}},
                },
            },
            {
                "Type": "volume",
                "Source": "vol",
                "Target": "/part",
                "ReadOnly": False,
                "VolumeOptions": {"Labels": {}, "NoCopy": False, "Subpath": "a/b"},
            },
            {
                "Type": "bind",
                "Source": "/host/x",
                "Target": "/etc/x",
                "ReadOnly": True,
                "BindOptions": {"Propagation": "rslave"},
            },
        ],
        "Tmpfs": {"/tmp": "exec,size=1048576,mode=1777"},
        "Sysctls": {"net.core.somaxconn": "1024"},
        "PortBindings": {
            "80/tcp": [{"HostPort": "8080"}, {"HostPort": "8081"}],
            "53/udp": [{"HostIp": "127.0.0.1", "HostPort": ""}],
        },
        "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m"}},
    }
    assert list_volumes_to_create(spec) == [spec.mounts[0]]


def test_volume_option_mismatch_reports_existing_and_requested_options() -> None:
    """The engine silently keeps the old options."""
    nfs = Mount("/d", "data", driver_options={"o": "addr=10.0.0.9,password=x"}, labels={"a": "b"})
    assert not describe_option_mismatch(nfs, {"Options": {**nfs.driver_options}})
    told = describe_option_mismatch(nfs, {"Options": {"o": "addr=10.0.0.8"}, "Labels": None})
    assert (
        "with the options o=addr=10.0.0.8, but" in told
        and "specifies the options o=addr=10.0.0.9,password=...:" in told
    )
    assert "exists on this node with no options" in describe_option_mismatch(nfs, {"Options": None})
    plain = evolve(nfs, driver_options={})
    assert "the service specifies no options" in describe_option_mismatch(
        plain, {"Options": {"o": "x"}, "Labels": {"a": "b", "c": ""}}
    )
    assert not describe_option_mismatch(
        plain, {"Options": {"o": "x"}}
    )  # The volume was created manually for this service to use.


def test_bind_options_for_created_source_and_nonrecursive_mounts() -> None:
    """The `Binds` syntax cannot express every such mount, and older engines ignore `CreateMountpoint`."""

    def binds(source: str, *options: str) -> tuple[Any, Any]:
        host = config(ContainerSpec("x", mounts=(Mount("/t", source, MountType.BIND, True, options=options),)))
        found = host["HostConfig"].get("Mounts", [{}])[0].get("BindOptions")
        return host["HostConfig"].get("Binds"), found

    assert binds("/s", BIND_CREATE_SOURCE) == (["/s:/t:ro"], None)
    assert binds("/s", "rslave", BIND_CREATE_SOURCE) == (["/s:/t:ro,rslave"], None)
    assert binds("/s", "rslave", BIND_NONRECURSIVE) == (None, {"Propagation": "rslave", "NonRecursive": True})
    assert binds("/s", BIND_NONRECURSIVE, BIND_CREATE_SOURCE) == (
        None,
        {"NonRecursive": True, "CreateMountpoint": True},
    )
    assert binds("/s:1", BIND_CREATE_SOURCE) == (None, {"CreateMountpoint": True})


def test_created_bind_overrides_image_volume() -> None:
    found = config(ContainerSpec("x", mounts=(Mount("/data", "/s", MountType.BIND, options=(BIND_CREATE_SOURCE,)),)))
    assert add_inherited_volumes(found, {"/data": "left"}, ["/data"]) == found


def test_host_network_binds_no_ports() -> None:
    found = config(ContainerSpec("nginx", network=NetworkMode.HOST), ports=(Port(80, 80),))
    assert found["HostConfig"]["NetworkMode"] == "host"
    assert "PortBindings" not in found["HostConfig"]


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        (ContainerSpec(""), "no image"),
        (ContainerSpec("x", ulimits=("nofile",)), "ulimit 'nofile'"),
        (ContainerSpec("x", ulimits=("nofile=a",)), "ulimit 'nofile=a'"),
        (ContainerSpec("x", mounts=(Mount("relative", "v"),)), "mount target 'relative'"),
        (ContainerSpec("x", mounts=(Mount("/t", "rel", MountType.BIND),)), "must be an absolute path"),
        (ContainerSpec("x", mounts=(Mount("/t", "/s", MountType.BIND, options=("nocopy",)),)), "'nocopy' for a bind"),
        (ContainerSpec("x", mounts=(Mount("/t", "v", options=("z",)),)), "'z' for a volume"),
        (ContainerSpec("x", mounts=(Mount("/t", "/s", MountType.TMPFS),)), "tmpfs mount cannot have a source"),
    ],
)
def test_invalid_spec_error_names_the_field(spec: ContainerSpec, words: str) -> None:
    with pytest.raises(ExecutorError, match=words):
        config(spec)


def test_task_name_uses_node_id_for_slot_zero() -> None:
    spec = ContainerSpec("x")
    workload = evolve(Workload(*IDS, "here", ServiceSpec("web", TaskSpec(spec))), slot=Slot(0))
    labels = build_container_config(workload, spec)["Labels"]
    assert isinstance(labels, dict)
    assert labels["swarm.task.name"] == "web.n1.t1"


def test_log_options_without_driver_apply_to_default_driver() -> None:
    workload = Workload(
        *IDS, "here", ServiceSpec("web", TaskSpec(ContainerSpec("x"), log_driver=LogDriver("", {"max-size": "10m"})))
    )
    host: Any = build_container_config(workload, ContainerSpec("x"))["HostConfig"]
    assert host["LogConfig"] == {"Type": "", "Config": {"max-size": "10m"}}


@pytest.mark.parametrize(("swap", "both"), [(0, 64 << 20), (1 << 20, 65 << 20), (None, None)])
def test_memory_swap_is_sum_of_memory_and_swap_limits(swap: int | None, both: int | None) -> None:
    resources = ResourceRequirements(limits=Resources(memory_bytes=64 << 20), swap_bytes=swap)
    assert config(ContainerSpec("i"), resources=resources)["HostConfig"].get("MemorySwap") == both
