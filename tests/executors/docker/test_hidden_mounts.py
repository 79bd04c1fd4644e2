"""Tests which paths of a container the engine's archive API can see."""

from __future__ import annotations

import pytest

from swarm.executors.docker.hidden_mounts import make_absolute_path, parse_container_mounts

MOUNTS = parse_container_mounts(
    {
        "HostConfig": {"Tmpfs": {"/run": "", "/data/cache/": "size=1m"}},
        "Mounts": [
            {"Type": "volume", "Destination": "/data"},
            {"Type": "bind", "Destination": "/run/secrets/key"},
            {"Type": "tmpfs", "Destination": "/scratch"},
        ],
    }
)


@pytest.mark.parametrize(
    ("path", "mount"),
    [
        ("/run", "/run"),
        ("run/a/b", "/run"),
        ("//etc/../run/.", "/run"),
        ("/data/cache/a", "/data/cache"),
        ("/scratch/a", "/scratch"),
        ("/dev/shm/a", "/dev"),
        ("/running", None),
        ("/run/secrets/key", None),
        ("/data/a", None),
        (".", None),
    ],
)
def test_innermost_mount_decides_whether_a_path_is_hidden(path: str, mount: str | None) -> None:
    assert MOUNTS.find_hidden_mount(make_absolute_path(path)) == (mount and make_absolute_path(mount))


def test_tmpfs_mounts_below_a_directory_are_listed() -> None:
    assert MOUNTS.list_tmpfs_below(make_absolute_path("/")) == ("data/cache", "run", "scratch")
    assert MOUNTS.list_tmpfs_below(make_absolute_path("/data")) == ("cache",)
