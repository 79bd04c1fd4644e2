"""`x-cluster-spec` of a Compose file's volumes."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.compose.export import compose_file
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.stacks.plan import Present, fitted, steps
from swarm.model.objects import Volume
from swarm.model.specs import ContainerSpec, DriverVolumeSpec, Mount
from swarm.model.states import MountType, Sharing, VolumeScope
from swarm.model.volumes.csi import DriverVolume
from swarm.wire.messages.csi_volumes import CreateDriverVolume
from swarm.wire.messages.volumes import VolumeView
from tests.commands.compose.test_order import stack_of

DISK = """{driver: disks, driver_opts: {type: ssd}, x-cluster-spec: {
    access_mode: {scope: multi, sharing: all, mount_volume: {}}, capacity_range: {required_bytes: 10G}}}"""


def db(volume: str, mount: str = "'data:/d'") -> str:
    return f"{{services: {{db: {{image: x, volumes: [{mount}]}}}}, volumes: {{data: {volume}}}}}"


@pytest.mark.parametrize("mount", ["'data:/d'", "{type: cluster, source: data, target: /d}"])
def test_a_file_has_its_driver_make_a_volume_once(mount: str) -> None:
    stack = stack_of(db(DISK, mount))
    wanted = DriverVolumeSpec("s_data", "disks", 10 << 30, 0, VolumeScope.MULTI, Sharing.ALL, {"type": "ssd"})
    assert [evolve(one, labels={}) for one in stack.volumes] == [wanted]
    runtime = stack.services[0].task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.mounts == (Mount("/d", "s_data", MountType.CLUSTER),)
    made = [step.request for step in steps(stack, Present(), (), False) if step.kind == "volume"]
    assert made == [CreateDriverVolume(stack.volumes[0])]
    there = Present(volumes=(VolumeView(Volume("s_data"), made=DriverVolume("1", wanted)),))
    assert not [step for step in steps(stack, there, (), False) if step.kind == "volume"]


def test_what_the_cluster_adds_to_the_service_is_no_change() -> None:
    (wanted,) = stack_of(db(DISK)).services
    stored = evolve(wanted, at_most_one=True)
    assert fitted(stored, wanted) == stored


def test_a_volume_that_exists_can_be_one_of_a_driver() -> None:
    stack = stack_of(db("{external: true, name: pgdata}", "{type: cluster, source: data, target: /d}"))
    runtime = stack.services[0].task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.mounts == (Mount("/d", "pgdata", MountType.CLUSTER),)


def test_a_service_can_ask_for_any_volume_of_a_group() -> None:
    stack = stack_of(
        db("{driver: disks, x-cluster-spec: {group: fast}}", "{type: cluster, source: 'group:fast', target: /d}")
    )
    (volume,), (service,) = stack.volumes, stack.services
    runtime = service.task.runtime
    assert volume.group == "fast" and isinstance(runtime, ContainerSpec)
    assert runtime.mounts == (Mount("/d", "group:fast", MountType.CLUSTER),)
    tree = compose_file("s", [service], ())
    assert tree["services"]["db"]["volumes"] == [{"type": "cluster", "source": "group:fast", "target": "/d"}]
    assert not tree.get("volumes")


@pytest.mark.parametrize(
    ("volume", "words"),
    [("{x-cluster-spec: {}}", "needs the name of its driver"), ("{}", "no driver makes volume data")],
)
def test_a_volume_without_a_driver_is_refused(volume: str, words: str) -> None:
    with pytest.raises(ComposeError, match=words):
        stack_of(db(volume, "{type: cluster, source: data, target: /d}"))
