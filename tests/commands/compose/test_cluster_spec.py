"""Tests for the `x-cluster-spec` key of Compose volumes."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.common.parse import parse_mount
from swarm.commands.compose.export import build_compose_file
from swarm.commands.compose.source.text import ComposeError
from swarm.model.objects import Volume
from swarm.model.specs import ContainerSpec, CsiVolumeSpec, Mount
from swarm.model.states import MountType, VolumeScope, VolumeSharing
from swarm.model.volumes.csi import CsiVolume
from swarm.plan.stacks.inventory import Inventory
from swarm.plan.stacks.specs import merge_with_stored_spec
from swarm.plan.stacks.steps import plan_steps
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.stacks import build_step_request
from swarm.wire.messages.volumes import VolumeView
from tests.commands.compose.test_order import stack_of

DISK = """{driver: disks, driver_opts: {type: ssd}, x-cluster-spec: {
    access_mode: {scope: multi, sharing: all, mount_volume: {}}, capacity_range: {required_bytes: 10G}}}"""


def db(volume: str, mount: str = "'data:/d'") -> str:
    return f"{{services: {{db: {{image: x, volumes: [{mount}]}}}}, volumes: {{data: {volume}}}}}"


@pytest.mark.parametrize("mount", ["'data:/d'", "{type: cluster, source: data, target: /d}"])
def test_cluster_spec_creates_csi_volume_only_once(mount: str) -> None:
    stack = stack_of(db(DISK, mount))
    wanted = CsiVolumeSpec("s_data", "disks", 10 << 30, 0, VolumeScope.MULTI, VolumeSharing.ALL, {"type": "ssd"})
    assert [evolve(one, labels={}) for one in stack.volumes] == [wanted]
    runtime = stack.services[0].task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.mounts == (Mount("/d", "s_data", MountType.CLUSTER),)
    made = [
        build_step_request(step, stack.to_declaration(), None)
        for step in plan_steps(stack.to_declaration(), Inventory(), prune=False)
        if step.kind == "volume"
    ]
    assert made == [CreateCsiVolume(stack.volumes[0])]
    there = Inventory(volumes=(VolumeView(Volume("s_data"), made=CsiVolume("1", wanted)),))
    assert not [step for step in plan_steps(stack.to_declaration(), there, prune=False) if step.kind == "volume"]


def test_at_most_one_set_by_cluster_is_not_a_change() -> None:
    (wanted,) = stack_of(db(DISK)).services
    stored = evolve(wanted, at_most_one=True)
    assert merge_with_stored_spec(stored, wanted) == stored


def test_external_volume_can_be_a_csi_volume() -> None:
    stack = stack_of(db("{external: true, name: pgdata}", "{type: cluster, source: data, target: /d}"))
    runtime = stack.services[0].task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.mounts == (Mount("/d", "pgdata", MountType.CLUSTER),)


def test_service_can_mount_any_volume_of_a_group() -> None:
    stack = stack_of(
        db("{driver: disks, x-cluster-spec: {group: fast}}", "{type: cluster, source: 'group:fast', target: /d}")
    )
    (volume,), (service,) = stack.volumes, stack.services
    runtime = service.task.runtime
    assert volume.group == "fast" and isinstance(runtime, ContainerSpec)
    assert runtime.mounts == (Mount("/d", "group:fast", MountType.CLUSTER),)
    tree = build_compose_file("s", [service], ())
    assert tree["services"]["db"]["volumes"] == [{"type": "cluster", "source": "group:fast", "target": "/d"}]
    assert not tree.get("volumes")


@pytest.mark.parametrize(
    ("volume", "words"),
    [("{x-cluster-spec: {}}", "needs the name of its driver"), ("{}", "volume data is not a cluster volume")],
)
def test_a_volume_without_a_driver_is_refused(volume: str, words: str) -> None:
    with pytest.raises(ComposeError, match=words):
        stack_of(db(volume, "{type: cluster, source: data, target: /d}"))


@pytest.mark.parametrize("kind", ["volume", "cluster"])
def test_existing_volume_with_an_owner_is_mounted_by_subpath(kind: str) -> None:
    mount = f"{{type: {kind}, source: data, target: /d, volume: {{subpath: a/b}}}}"
    stack = stack_of(db("{driver: disks, x-cluster-spec: {handle: 4711, owner: '472:0'}}", mount))
    assert [(volume.handle, volume.file_owner) for volume in stack.volumes] == [("4711", "472:0")]
    runtime = stack.services[0].task.runtime
    assert isinstance(runtime, ContainerSpec)
    assert runtime.mounts == (Mount("/d", "s_data", MountType.CLUSTER, subpath="a/b"),)
    assert parse_mount("type=cluster,source=s_data,target=/d,volume-subpath=a/b") == runtime.mounts[0]
