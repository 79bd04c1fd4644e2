"""Tests the engine settings that give a container its GPUs and CDI devices."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.commands.common.gpus import parse_gpu_request
from swarm.executors.base import ExecutorError, Workload
from swarm.executors.docker.config import build_container_config
from swarm.executors.docker.confinement import find_privileged_settings
from swarm.model.access.privileges import Privilege
from swarm.model.access.table import find_privileges
from swarm.model.specs import ContainerSpec, GenericResource, Gpu, NodeDescription, ServiceSpec, TaskSpec
from tests.executors.docker.test_config import IDS

CARD = Gpu("GPU-5fd4f087", "nvidia")
INTEL = Gpu("/dev/dri/renderD128", "intel", ("/dev/dri/renderD128",), (105,))
RADEONS = tuple(
    Gpu(path, "amd", (path, "/dev/kfd"), (44, 105)) for path in ("/dev/dri/renderD129", "/dev/dri/renderD130")
)
BY_CDI = Gpu("nvidia.com/gpu=0", "nvidia")


def make_workload(node: tuple[Gpu, ...], gpus: str, *reserved: Gpu, **container: Any) -> Workload:
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("app", isolation=parse_gpu_request(gpus), **container)))
    generic = (GenericResource("gpu", len(reserved), tuple(gpu.name for gpu in reserved)),) if reserved else ()
    description = NodeDescription(gpus=node, gpu_vendors=tuple(gpu.vendor for gpu in node))
    return Workload(*IDS, "here", spec, generic, description)


def build_config(workload: Workload) -> Any:
    assert isinstance(workload.spec.task.runtime, ContainerSpec)
    return build_container_config(workload, workload.spec.task.runtime)


def build_access(workload: Workload) -> tuple[Any, Any, Any]:
    host = build_config(workload)["HostConfig"]
    paths = [device["PathOnHost"] for device in host.get("Devices", ())]
    return paths, host.get("GroupAdd", []), host.get("DeviceRequests", [])


@pytest.mark.parametrize(
    "workload",
    [
        make_workload((INTEL,), "1", INTEL),
        make_workload((INTEL,), "1"),  # the operator declared an amount
        make_workload((INTEL,), "all"),
        make_workload((CARD, INTEL), "all,driver=intel"),
        make_workload((CARD, INTEL), "driver=intel,device=0"),
        make_workload((CARD, INTEL), "device=/dev/dri/renderD128"),
        make_workload((INTEL,), "1", INTEL, devices=("/dev/dri/renderD128:/dev/dri/renderD128:rw",), groups=("105",)),
    ],
)
def test_intel_gpu_is_attached_as_a_render_node_with_its_group(workload: Workload) -> None:
    assert build_access(workload) == ([INTEL.name], ["105"], [])


def test_amd_gpus_come_with_the_compute_device() -> None:
    first, second = (gpu.name for gpu in RADEONS)
    assert build_access(make_workload(RADEONS, "1", RADEONS[1])) == ([second, "/dev/kfd"], ["44", "105"], [])
    assert build_access(make_workload((*RADEONS, INTEL), "all"))[0] == [first, "/dev/kfd", second]


@pytest.mark.parametrize(
    ("workload", "expected"),
    [
        (make_workload((CARD, INTEL), "all"), {"Count": -1, "Capabilities": [["gpu"]]}),
        (make_workload((), "2"), {"Count": 2, "Capabilities": [["gpu"]]}),
        (make_workload((CARD,), "device=0,MIG-1"), {"DeviceIDs": ["0", "MIG-1"], "Capabilities": [["gpu"]]}),
        (
            make_workload((CARD, INTEL), "driver=nvidia,capabilities=video,compute", CARD),
            {"Driver": "nvidia", "DeviceIDs": [CARD.name], "Capabilities": [["compute", "video", "gpu"]]},
        ),
        (make_workload((BY_CDI,), "1", BY_CDI), {"Driver": "cdi", "DeviceIDs": [BY_CDI.name]}),
        (make_workload((CARD,), "driver=cdi,device=a.com/gpu=all"), {"Driver": "cdi", "DeviceIDs": ["a.com/gpu=all"]}),
        (make_workload((), "", devices=("a.com/gpu=0:1",)), {"Driver": "cdi", "DeviceIDs": ["a.com/gpu=0:1"]}),
    ],
)
def test_capabilities_and_cdi_names_reach_the_engine(workload: Workload, expected: object) -> None:
    assert build_access(workload) == ([], [], [expected])


@pytest.mark.parametrize("device", ["/dev/sda", "a.com/disk=sda"])
def test_gpu_request_cannot_attach_another_kind_of_device(device: str) -> None:
    expected = {"DeviceIDs": [device], "Capabilities": [["gpu"]]}
    assert build_access(make_workload((INTEL,), f"device={device}")) == ([], [], [expected])


def test_gpu_of_another_vendor_from_an_older_leader_is_refused() -> None:
    with pytest.raises(ExecutorError, match="needs an NVIDIA GPU, but was assigned the Intel GPU"):
        build_config(make_workload((CARD, INTEL), "1", INTEL))


@pytest.mark.parametrize(
    ("workload", "privileges"),
    [
        (make_workload(RADEONS, "all"), {Privilege.GPUS}),
        (make_workload((CARD,), "1", CARD), {Privilege.GPUS}),
        (make_workload((), "", devices=("nvidia.com/gpu=all",)), {Privilege.GPUS}),
        (make_workload((), "", devices=("a.com/disk=sda",)), {Privilege.DEVICES}),
        (make_workload((INTEL,), "all", devices=("/dev/sda:/dev/sda:r",)), {Privilege.GPUS, Privilege.DEVICES}),
    ],
)
def test_node_and_leader_require_the_same_privileges(workload: Workload, privileges: set[Privilege]) -> None:
    config = build_config(workload)
    config["HostConfig"]["NetworkMode"] = "none"
    assert {privilege for _, privilege in find_privileged_settings(workload, config, "")} == privileges
    assert set(find_privileges(workload.spec)) == privileges
