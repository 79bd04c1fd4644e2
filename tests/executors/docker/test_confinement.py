"""The node refuses a confined container that exceeds its grant, whatever the leader accepted. Uses a real engine."""

from __future__ import annotations

from contextlib import suppress
from posixpath import dirname

import pytest
from attrs import evolve
from docker.errors import NotFound

from swarm.executors.base import ExecutorError
from swarm.executors.docker.config import build_container_config
from swarm.executors.docker.confinement import apply_quota_caps, find_privileged_settings
from swarm.model.access.privileges import Privilege
from swarm.model.ids import FileNumber, TaskId
from swarm.model.specs import Confinement, FileReference, Isolation, Mount, ResourceRequirements, Resources
from swarm.model.states import FileKind, MountType, NetworkMode
from swarm.ports.storage.disk import make_directory, write_bytes
from tests.executors.docker.cluster_networks.test_networks import workload as plain_workload
from tests.executors.docker.world import inspect, prepared_controller, sh, started_controller
from tests.model.access.test_table import NEEDS

needs_engine = pytest.mark.needs("engine")
NONE = Isolation(network_of="none")


def confine(workload, *granted, **fields):
    confinement = Confinement("shop", granted=("chosen-image", *granted), **fields)
    return evolve(workload, spec=evolve(workload.spec, confinement=confinement))


def build(harness, *mounts, granted=(), files=(), **container):
    spec = sh(harness, "sleep 60", **{"mounts": mounts, "isolation": NONE, **container})
    return confine(harness.container(spec, files=files), *granted)


async def refuse(harness, workload, text):
    with pytest.RaisesGroup(pytest.RaisesExc(ExecutorError, match=text), allow_unwrapped=True):
        async with prepared_controller(harness, workload):
            pass
    assert await harness.leftovers(workload.task_id) == []


@pytest.fixture
def name(harness):
    """Yield a volume name in the stack `shop`."""
    found = f"shop_{harness.ids.new()}"
    yield found
    with suppress(NotFound):
        harness.engine.api.remove_volume(found)


CHECKED_IN_CONFIG = (Privilege.PRIVILEGED, Privilege.HOST_NAMESPACES, Privilege.DEVICES, Privilege.LOG_DRIVERS)


@pytest.mark.parametrize("privilege", [*CHECKED_IN_CONFIG, Privilege.KERNEL_SETTINGS, Privilege.PORTS])
def test_node_and_leader_agree_on_each_setting(privilege):
    for spec in NEEDS[privilege]:
        workload = confine(evolve(plain_workload(), spec=spec))
        config = build_container_config(workload, spec.task.runtime)
        assert {found for _, found in find_privileged_settings(workload, config, "")} == {privilege}, spec


def test_unknown_engine_config_key_is_refused():
    config = {"Volumes": {}, "HostConfig": {"VolumesFrom": ["db"], "NetworkMode": "default"}}
    found = [what for what, _ in find_privileged_settings(confine(plain_workload()), config, "")]
    assert found == ["Volumes", "HostConfig.VolumesFrom", "HostConfig.NetworkMode"]


def test_reservation_becomes_the_limit_under_a_quota():
    workload = plain_workload()
    resources = ResourceRequirements(Resources(nano_cpus=5), Resources(nano_cpus=2, memory_bytes=7))
    workload = evolve(workload, spec=evolve(workload.spec, task=evolve(workload.spec.task, resources=resources)))
    assert apply_quota_caps(confine(workload, capped=("cpu", "memory"))).spec.task.resources.limits == Resources(5, 7)
    assert apply_quota_caps(confine(workload, capped=("cpu",))).spec.task.resources == resources


@needs_engine
async def test_placeholder_cannot_turn_a_volume_into_a_bind(harness, name, tmp_path):
    options = {"type": "tmpfs", "device": str(tmp_path), "o": '{{"bind"}}'}
    await refuse(harness, build(harness, Mount("/h", name, driver_options=options)), "binds")
    assert await harness.engine.find("volume", name) is None
    await refuse(harness, build(harness, Mount("/h", driver_options=options)), "binds")
    await refuse(harness, build(harness, Mount("/h", '{{"blog_db"}}')), "foreign-volumes")


@needs_engine
@pytest.mark.parametrize("login", [b"username=x,bind", b"username=x\npassword=y,bind"])
async def test_login_cannot_turn_a_share_into_a_bind(harness, name, tmp_path, login):
    use = FileReference(FileKind.SECRET, "shop_login", FileNumber(1))
    options = {"type": "cifs", "device": f"/{tmp_path}", "credentials": "shop_login"}
    workload = build(harness, Mount("/h", name, driver_options=options), files=(use,))
    make_directory(dirname(workload.path_of(use)))
    write_bytes(workload.path_of(use), login)
    await refuse(harness, workload, "valid file share credentials")


@needs_engine
@pytest.mark.parametrize("granted", [(), ("storage",)])
@pytest.mark.parametrize("options", [{"type": "none", "o": "bind"}, {"type": "nfs", "o": "addr=127.0.0.1"}])
async def test_existing_volume_is_checked_against_its_actual_options(harness, name, tmp_path, granted, options):
    harness.engine.api.create_volume(name, driver_opts={**options, "device": str(tmp_path)})
    await refuse(harness, build(harness, Mount("/h", name), granted=granted), "already exists on this node")


@needs_engine
async def test_successor_does_not_inherit_an_anonymous_bind(harness, tmp_path):
    bind = Mount("/h", driver_options={"type": "none", "o": "bind", "device": str(tmp_path)})
    first = build(harness, bind, granted=("binds",))
    second = evolve(first, task_id=TaskId(harness.ids.new()), spec=build(harness, Mount("/h")).spec)
    async with prepared_controller(harness, first) as controller:
        async with prepared_controller(harness, second):  # a container that has never run passes on no new volume
            (mount,) = (await inspect(harness, second))["Mounts"]
            assert not (await harness.engine.find("volume", mount["Name"]))["Options"]
        await controller.start()
        await refuse(harness, second, "binds")


@needs_engine
async def test_sidecar_is_refused_once_its_target_has_the_host_network(harness):
    target = harness.container(sh(harness, "sleep 60", network=NetworkMode.HOST))
    async with started_controller(harness, target):
        sidecar = build(harness, isolation=Isolation(network_of="service:web"))
        await refuse(harness, sidecar, "host-namespaces.*remove and recreate the sidecar")


@needs_engine
async def test_ordinary_mounts_are_accepted(harness, name, tmp_path):
    use = FileReference(FileKind.SECRET, "shop_key", FileNumber(1))
    mounts = (
        Mount("/a", name, driver_options={"type": "tmpfs", "device": "tmpfs", "o": "size=1m"}),
        Mount("/b"),
        Mount("/c", type=MountType.TMPFS, read_only=True, tmpfs_size_bytes=4096, tmpfs_mode=0o1777),
        Mount("/csi", str(tmp_path), MountType.BIND),
    )
    workload = build(harness, *mounts, files=(use,))
    make_directory(dirname(workload.path_of(use)))
    write_bytes(workload.path_of(use), b"key")
    await refuse(harness, workload, "binds")
    async with started_controller(harness, evolve(workload, volume_dirs=(str(tmp_path),))) as (_, running):
        assert running.handle
