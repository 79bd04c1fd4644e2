"""Tests the decisions about CSI volumes: creation, availability, removal, and their use by services."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import FileNumber
from swarm.model.objects import ClusterFile
from swarm.model.specs import ContainerSpec, CsiVolumeSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import Availability, CsiVolumePhase, FileKind, MountType, VolumeScope, VolumeSharing
from swarm.model.volumes.csi import CsiVolume
from swarm.plan.requests import csi_volumes
from swarm.plan.requests.volumes import remove_volumes
from tests.plan.requests.world import NOW, World

DATA = CsiVolumeSpec("data", "disks")


def make_world(spec: CsiVolumeSpec = DATA) -> World:
    world = World()
    world.apply(csi_volumes.create_csi_volume(world.store, spec, NOW, world.ids))
    return world


def make_service(source: str, read_only: bool = False) -> ServiceSpec:
    mount = Mount("/data", source, MountType.CLUSTER, read_only)
    return ServiceSpec("db", TaskSpec(ContainerSpec("postgres", mounts=(mount,))))


def test_duplicate_name_is_refused() -> None:
    world = make_world()
    with pytest.raises(SwarmError) as refused:
        csi_volumes.create_csi_volume(world.store, DATA, NOW, world.ids)
    assert refused.value.code is ErrorCode.EXISTS


@pytest.mark.parametrize("is_existing", [True, False], ids=["existing", "created by the cluster"])
def test_second_volume_for_the_same_storage_is_refused(is_existing: bool) -> None:
    spec = evolve(DATA, handle="4711" if is_existing else "")
    world = World()
    world.apply((Create(CsiVolume("1", spec, handle="" if is_existing else "4711")),))
    second = CsiVolumeSpec("other", DATA.driver, handle="4711")
    with pytest.raises(SwarmError, match="volume data already has the handle") as refused:
        csi_volumes.create_csi_volume(world.store, second, NOW, world.ids)
    assert refused.value.code is ErrorCode.INVALID
    for spec in (evolve(second, driver="nfs"), evolve(second, handle="4712"), CsiVolumeSpec("4711", DATA.driver)):
        assert csi_volumes.create_csi_volume(world.store, spec, NOW, world.ids)


@pytest.mark.parametrize(
    ("spec", "culprit"),
    [
        (evolve(DATA, name="a/b"), "a/b"),
        (evolve(DATA, group="c/d"), "c/d"),
        (evolve(DATA, file_owner="postgres"), "numeric UID"),
        (evolve(DATA, file_owner="1:4294967295"), "numeric UID"),
        (evolve(DATA, driver="/run/disks.sock"), "/run/disks.sock"),
        (evolve(DATA, size_bytes=2, size_bytes_max=1), "size"),
        (evolve(DATA, options={"type": "ssd", "adminPassword": "x"}), "adminPassword"),
        (evolve(DATA, secrets={"key": "missing"}), "missing"),
        (evolve(DATA, secrets={"first": "stored", "second": "external"}), "external"),
    ],
)
def test_invalid_spec_is_refused(spec: CsiVolumeSpec, culprit: str) -> None:
    world = World()
    world.apply((Create(ClusterFile(FileKind.SECRET, "stored", FileNumber(1), b"x")),))
    world.apply((Create(ClusterFile(FileKind.SECRET, "external", FileNumber(1), b"", driver="vault")),))
    with pytest.raises(SwarmError, match=culprit) as refused:
        csi_volumes.create_csi_volume(world.store, spec, NOW, world.ids)
    assert refused.value.code is ErrorCode.INVALID


def test_availability_update_is_idempotent() -> None:
    world = make_world()
    world.apply(csi_volumes.update_csi_volume(world.store, "data", Availability.DRAIN))
    assert csi_volumes.find_csi_volume(world.store, "data").spec.availability is Availability.DRAIN
    assert csi_volumes.update_csi_volume(world.store, "data", Availability.DRAIN) == ()


def test_view_hides_the_plugin_context() -> None:
    world = make_world()
    volume = evolve(csi_volumes.find_csi_volume(world.store, "data"), context={"password": "private"})
    shown = csi_volumes.build_csi_volume_view(world.store, volume).made
    assert shown is not None
    assert shown.context == {"password": csi_volumes.MASKED_VALUE}


def test_removal_waits_for_the_plugin_unless_forced() -> None:
    world = make_world()
    world.apply(remove_volumes(world.store, ["data"], now=NOW)[1])
    assert csi_volumes.find_csi_volume(world.store, "data").step is CsiVolumePhase.DELETING
    world.apply(remove_volumes(world.store, ["data"], force=True, now=NOW)[1])
    assert world.store.volumes.of_drivers.get_by_name("data") is None


@pytest.mark.parametrize("source", ["data", "group:pool"])
@pytest.mark.parametrize("scope", VolumeScope)
def test_only_single_node_volume_implies_at_most_one(source: str, scope: VolumeScope) -> None:
    world = make_world(evolve(DATA, scope=scope, group="pool"))
    stored = csi_volumes.apply_csi_volume_rules(world.store, make_service(source))
    assert stored.at_most_one == (scope is VolumeScope.SINGLE)


@pytest.mark.parametrize("source", ["other", "group:other"])
def test_mount_of_unknown_volume_is_refused(source: str) -> None:
    with pytest.raises(SwarmError) as refused:
        csi_volumes.apply_csi_volume_rules(make_world().store, make_service(source))
    assert refused.value.code is ErrorCode.NOT_FOUND


def test_read_only_volume_requires_read_only_mount() -> None:
    world = make_world(evolve(DATA, sharing=VolumeSharing.READONLY))
    csi_volumes.apply_csi_volume_rules(world.store, make_service("data", read_only=True))
    with pytest.raises(SwarmError) as refused:
        csi_volumes.apply_csi_volume_rules(world.store, make_service("data"))
    assert refused.value.code is ErrorCode.INVALID
