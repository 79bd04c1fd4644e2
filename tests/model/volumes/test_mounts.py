"""Which mounts are a program's own data."""

from __future__ import annotations

import pytest

from swarm.model.specs import Mount
from swarm.model.states import MountType
from swarm.model.volumes.mounts import is_on_one_node, is_written_data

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
def test_sockets_settings_and_what_only_reads_are_no_data(mount: Mount, is_own: bool) -> None:
    assert is_written_data(mount) is is_own


def test_a_volume_of_a_driver_may_be_on_all_nodes() -> None:
    assert is_on_one_node(Mount("/data", "kv"))
    assert is_on_one_node(Mount("/data", "kv", driver="local", read_only=True))
    assert not is_on_one_node(Mount("/data", "kv", driver="nfs"))
    assert not is_on_one_node(Mount("/data", "kv", driver_options={"type": "nfs"}))
    assert not is_on_one_node(Mount("/data", "/srv/kv", BIND))
