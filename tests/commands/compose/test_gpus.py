"""Tests GPU and CDI requests on the command line and in Compose files, and their export."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.common.gpus import parse_gpu_request
from swarm.commands.compose.export import build_compose_file, dump_compose_yaml
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.services.spec import build_new_spec, build_updated_spec
from swarm.model.gpus import format_gpu_request
from swarm.model.specs import ContainerSpec, Isolation
from swarm.model.states import EndpointMode
from tests.commands.compose.test_syntax_variants import container, service, stack_of


def reserve(devices: str) -> str:
    return f"deploy: {{resources: {{reservations: {{devices: [{devices}]}}}}}}"


@pytest.mark.parametrize(
    ("text", "canonical"),
    [
        ("all", "all"),
        ("count=-1", "all"),
        ("0", ""),
        ("driver=intel", "1,driver=intel"),
        ("count=2,driver=amd", "2,driver=amd"),
        ('"device=0,2"', "device=0,2"),
        ("device=0,2,driver=nvidia", "device=0,2,driver=nvidia"),
        ("device=a.com/gpu=0,a.com/gpu=1", "device=a.com/gpu=0,a.com/gpu=1"),
        ('all,"capabilities=video,compute,gpu"', "all,capabilities=compute,video"),
        ("capabilities=utility,2", "2,capabilities=utility"),
    ],
)
def test_flag_accepts_dockers_syntax(text: str, canonical: str) -> None:
    assert format_gpu_request(parse_gpu_request(text)) == canonical
    assert parse_gpu_request(canonical) == parse_gpu_request(text)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("some", "not part of a GPU request"),
        ("options=a=b", "not part of a GPU request"),
        ("1,count=2", "sets count twice"),
        ("count=", "empty count"),
        ("count=x", "invalid GPU request"),
        ("1,device=0", "both a count and devices"),
        ('"all', "misplaced quote"),
        ("driver=3dfx", "unknown GPU driver"),
        ("driver=cdi,device=a.com/disk=sda", "needs the CDI names of GPUs"),
        ("capabilities=tpu", "unknown GPU capability"),
        ("driver=intel,capabilities=video", "only for the driver nvidia"),
    ],
)
def test_invalid_flag_is_refused(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_gpu_request(text)


def test_update_replaces_the_whole_request_and_keeps_it_otherwise() -> None:
    flags = {"name": "web", "image": "app", "gpus": "driver=intel", "device": ["a.com/b=c", "/dev/fuse"]}
    spec = build_new_spec(flags, [])
    kept = build_updated_spec(spec, {"ipc": "host", "device_rm": ["a.com/b=c"]}, []).task.runtime
    replaced = build_updated_spec(spec, {"gpus": "all"}, []).task.runtime
    assert isinstance(kept, ContainerSpec) and isinstance(replaced, ContainerSpec)
    assert kept.isolation == Isolation(ipc="host", gpus="1", gpu_driver="intel")
    assert kept.devices == ("/dev/fuse:/dev/fuse:rwm",)
    assert replaced.isolation == Isolation(gpus="all")


@pytest.mark.parametrize(
    ("text", "gpus", "devices"),
    [
        ("gpus: all", "all", ()),
        ("gpus: 2", "2", ()),
        ("gpus: [{driver: nvidia, count: 1}]", "1,driver=nvidia", ()),
        ("gpus: [{device_ids: ['0']}, {device_ids: ['2']}]", "device=0,2", ()),
        (reserve("{capabilities: [gpu], count: 0}"), "", ()),
        (reserve("{capabilities: [gpu, compute, video], count: 1}"), "1,capabilities=compute,video", ()),
        (reserve("{capabilities: [compute, utility]}"), "all,capabilities=compute,utility", ()),
        (reserve("{capabilities: [nvidia-compute]}"), "all,capabilities=compute", ()),
        (reserve("{capabilities: [gpu, amd]}"), "all,driver=amd", ()),
        (
            reserve("{driver: cdi, device_ids: [nvidia.com/gpu=all], capabilities: [gpu, video]}"),
            "device=nvidia.com/gpu=all,driver=cdi",
            (),
        ),
        (reserve("{capabilities: [gpu]}, {driver: cdi, device_ids: [a.com/npu=0]}"), "all", ("a.com/npu=0",)),
        ("devices: [nvidia.com/gpu=all]", "", ("nvidia.com/gpu=all",)),
        ("devices: [{source: a.com/b=c, target: a.com/b=c, permissions: rwm}]", "", ("a.com/b=c",)),
    ],
)
def test_compose_request_is_read_and_survives_an_export(text: str, gpus: str, devices: tuple[str, ...]) -> None:
    found = container(text)
    assert (format_gpu_request(found.isolation), found.devices) == (gpus, devices)
    stored = evolve(service(text), endpoint_mode=EndpointMode.VIP)
    (exported,) = stack_of(dump_compose_yaml(build_compose_file("shop", [stored], ()))).services
    assert exported.task.runtime == found


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (reserve("{capabilities: [tpu]}"), "only devices with the capability gpu"),
        ("gpus: [{driver: 3dfx}]", "unknown GPU driver"),
        ("gpus: [{driver: cdi, count: 1}]", "needs device_ids with CDI names"),
    ],
)
def test_invalid_compose_request_is_refused(text: str, message: str) -> None:
    with pytest.raises(ComposeError, match=message):
        service(text)


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("gpus: [{driver: nvidia}, {driver: intel}]", "already has a GPU request"),
        ("gpus: [{driver: amd, capabilities: [compute]}]", "ignored: compute"),
        ("gpus: [{count: 1, device_ids: ['0']}]", "device_ids selects"),
    ],
)
def test_dropped_part_of_a_request_causes_a_warning(text: str, warning: str) -> None:
    assert any(warning in found for found in stack_of(f"services: {{web: {{image: app, {text}}}}}").warnings)
