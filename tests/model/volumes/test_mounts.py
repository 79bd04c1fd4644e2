"""Tests for which mounts hold a task's own data."""

from __future__ import annotations

import pytest

from swarm.model.specs import Mount
from swarm.model.states import MountType
from swarm.model.volumes.mounts import is_local_volume, is_writable_data_mount

BIND = MountType.BIND


@pytest.mark.parametrize(
    ("mount", "is_own"),
    [
        (Mount("/data", "kv"), True),
        (Mount("/data", "kv", read_only=True), False),
        (Mount("/data"), False),
        (Mount("/data", type=MountType.TMPFS), False),
        (Mount("/data", "/srv/kv", BIND), True),
        (Mount("/data", "/srv/kv", BIND, read_only=True), False),
        (Mount("/data", "/tmp/kv", BIND), True),
        (Mount("/var/run/docker.sock", "/var/run/docker.sock", BIND), False),
        (Mount("/etc/localtime", "/etc/localtime", BIND), False),
        (Mount("/host", "/", BIND), False),
        (Mount("/v", "/var/lib/docker/volumes/", BIND), False),
        (Mount("/v", "/var/lib/docker/volumes/kv/_data", BIND), True),
    ],
)
def test_sockets_system_paths_and_read_only_mounts_are_not_data(mount: Mount, is_own: bool) -> None:
    assert is_writable_data_mount(mount) is is_own


def test_only_plain_local_volumes_are_bound_to_one_node() -> None:
    assert is_local_volume(Mount("/data", "kv"))
    assert is_local_volume(Mount("/data", "kv", driver="local", read_only=True))
    assert not is_local_volume(Mount("/data", "kv", driver="nfs"))
    assert not is_local_volume(Mount("/data", "kv", driver_options={"type": "nfs"}))
    assert not is_local_volume(Mount("/data", "/srv/kv", BIND))
