"""Tests that the task of a verification gets nothing through which it could reach beyond its copy."""

from __future__ import annotations

import attrs
import pytest
from attrs import evolve

from swarm.executors.base import Workload
from swarm.executors.docker.config import build_container_config
from swarm.executors.docker.confinement import find_privileged_settings
from swarm.executors.template import expand_workload
from swarm.model import specs
from swarm.model.backups.verification import VerificationTask
from swarm.model.one_off import OneOffSpec
from swarm.model.sandbox import KEPT_FIELDS, build_sandbox_spec, list_withheld_resources
from swarm.model.specs import ContainerSpec, Isolation, Mount, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, MountType, NetworkMode, PidMode

OTHER_FIELDS = {
    ServiceSpec: """task mode update rollback ports replace_after_s endpoint_mode after schedule autoscale at_most_one
        time_limit_s routes may_complete members""",
    TaskSpec: "runtime resources restart placement log_driver force_update networks",
    specs.Placement: "preferences max_replicas",
    specs.ResourceRequirements: "limits reservations",
    specs.Resources: "generic",
    ContainerSpec: """hostname labels mounts network stop_grace_s tty open_stdin hosts cap_add sysctls security_opt pid dns
        dns_search dns_options oom_score_adj devices isolation""",
    Isolation: "privileged ipc userns cgroupns uts runtime gpus network_of gpu_driver gpu_capabilities",
    Mount: "source driver driver_options labels options writers",
}
"""The fields that the sandbox drops, filters or replaces."""
SETTINGS = VerificationTask("op", (("data-{{.Task.Slot}}", "data-1.verify-op"),))
SECRET = specs.FileReference(FileKind.SECRET, "password")
CONTAINER = ContainerSpec(
    "postgres",
    mounts=(
        Mount("/data", "data-{{.Task.Slot}}"),
        Mount("/other", "other"),
        Mount("/share", "share", driver_options={"type": "nfs", "device": ":/x"}),
        Mount("/unnamed", driver_options={"o": "bind", "device": "/etc"}),
        Mount("/disk", "disk", MountType.CLUSTER),
        Mount("/host", "data-{{.Task.Slot}}", MountType.BIND),
        Mount("/var/run/docker.sock", "/var/run/docker.sock", MountType.BIND),
        Mount("/dev/shm", type=MountType.TMPFS),
    ),
    labels={"traefik.enable": "true"},
    network=NetworkMode.HOST,
    pid=PidMode.HOST,
    cap_add=("CHOWN", "SYS_ADMIN", "ALL"),
    security_opt=("seccomp=unconfined", "no-new-privileges"),
    sysctls={"kernel.msgmax": "1"},
    devices=("/dev/sda:/dev/sda:rwm",),
    isolation=Isolation(True, "host", "host", "host", "host", "nvidia", "all", "service:vpn"),
)
SPEC = ServiceSpec(
    "db",
    TaskSpec(
        CONTAINER,
        log_driver=specs.LogDriver("syslog", {"syslog-address": "tcp://logs"}),
        files=(SECRET,),
        networks=(specs.NetworkAttachment("back", ("postgres",)),),
    ),
    ports=(specs.Port(5432, 5432),),
    at_most_one=True,
)


@pytest.mark.parametrize("cls", KEPT_FIELDS)
def test_every_field_is_classified(cls: type) -> None:
    """Add a new field to `KEPT_FIELDS` only if no value of it reaches anything outside the container."""
    assert sorted([*KEPT_FIELDS[cls], *OTHER_FIELDS[cls].split()]) == sorted(attrs.fields_dict(cls))


def test_container_of_a_privileged_service_is_isolated() -> None:
    spec = build_sandbox_spec(SPEC, SETTINGS)
    assert not (spec.ports or spec.task.networks or spec.at_most_one)
    workload = expand_workload(
        Workload("t", "s", 1, 1, "n", "w1", spec, files_dir="/files", one_off=OneOffSpec(is_detached=True))
    )
    config = build_container_config(workload, workload.spec.task.runtime)
    assert not any(privilege for _, privilege in find_privileged_settings(workload, config, "", ""))
    host = config["HostConfig"]
    assert (host["NetworkMode"], host["LogConfig"]["Type"], host["CapAdd"]) == ("none", "json-file", ["CHOWN"])
    assert "postgres:127.0.0.1" in host["ExtraHosts"] and "Binds" not in host and list(host["Tmpfs"]) == ["/dev/shm"]
    assert {mount["Source"] for mount in host["Mounts"]} == {"data-1.verify-op", "", workload.path_of(SECRET)}
    assert not any("DriverConfig" in mount.get("VolumeOptions", {}) for mount in host["Mounts"])
    assert config["Labels"]["traefik.enable"] == "false"


def test_only_a_service_that_loses_something_has_withheld_resources() -> None:
    assert {"the mount at /other", "its devices and privileges"} <= set(list_withheld_resources(SPEC, SETTINGS))
    plain = ContainerSpec("postgres", mounts=CONTAINER.mounts[:1], cap_add=("CHOWN",))
    assert list_withheld_resources(evolve(SPEC, task=evolve(SPEC.task, runtime=plain)), SETTINGS) == []
