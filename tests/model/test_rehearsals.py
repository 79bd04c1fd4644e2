"""Tests which tasks a rehearsal starts."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.model.rehearsals import list_ways_out
from swarm.model.specs import ContainerSpec, Isolation, LogDriver, Mount, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import MountType, NetworkMode, PidMode


def container(**fields: Any) -> TaskSpec:
    return TaskSpec(ContainerSpec("app", **fields))


def volume(driver: str = "", **options: str) -> TaskSpec:
    return container(mounts=(Mount("/data", "data", driver=driver, driver_options=options),))


@pytest.mark.parametrize(
    "task",
    [
        TaskSpec(ProcessSpec(("true",))),
        container(network=NetworkMode.HOST),
        container(pid=PidMode.HOST),
        container(isolation=Isolation(privileged=True)),
        container(isolation=Isolation(network_of="container:vpn")),
        container(cap_add=("SYS_ADMIN",)),
        container(cap_add=("IPC_LOCK", "ALL")),
        container(devices=("/dev/ttyUSB0:/dev/ttyUSB0:rwm",)),
        container(mounts=(Mount("/data", "/mnt/nas", MountType.BIND),)),
        container(mounts=(Mount("/data", "disk", MountType.CLUSTER, read_only=True),)),
        volume("rclone"),
        volume(type="nfs", device=":/export", o="addr=nas"),
        volume(type="cifs", device="//nas/media", o="username=a,password=b"),  # a deployer may mount this one
        volume(type="none", device="/mnt/nas", o="bind"),
        volume(type="tmpfs", device="tmpfs", o="bind"),
    ],
)
def test_task_with_a_way_around_the_firewall_is_held_back(task: TaskSpec) -> None:
    assert list_ways_out(ServiceSpec("app", task))


@pytest.mark.parametrize(
    "task",
    [
        container(cap_add=("cap_sys_nice", "IPC_LOCK", "NET_RAW"), sysctls={"kernel.shmmax": "1"}),
        container(isolation=Isolation(network_of="none")),
        container(mounts=(Mount("/etc/localtime", "/etc/localtime", MountType.BIND, read_only=True),)),
        volume(),
        volume(type="tmpfs", device="tmpfs", o="size=1m"),
        TaskSpec(ContainerSpec("app"), log_driver=LogDriver("syslog")),
    ],
)
def test_ordinary_task_starts(task: TaskSpec) -> None:
    assert list_ways_out(ServiceSpec("app", task)) == []
