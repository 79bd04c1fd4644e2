"""Tests the subpaths and initial owners of CSI volumes on a real file system."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.executors.docker.volume_owners import resolve_user
from swarm.ports.volumes.csi_directories import initialize_directory, is_unused_directory, open_subpath


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (tmp_path / "volume/real").mkdir(parents=True)
    (tmp_path / "outside").mkdir()
    (tmp_path / "volume/link").symlink_to(tmp_path / "outside")
    (tmp_path / "volume/real/dangling").symlink_to(tmp_path / "outside/new")
    os.mkfifo(tmp_path / "volume/pipe")
    return tmp_path / "volume"


@pytest.mark.parametrize("subpath", ["link", "link/new", "real/dangling", "real/../../outside", "pipe"])
def test_subpath_cannot_leave_the_volume(volume: Path, subpath: str) -> None:
    with pytest.raises(OSError, match=r"symbolic link|leaves|neither"), open_subpath(str(volume), subpath, True):
        pass
    assert not any((volume.parent / "outside").iterdir())


def test_missing_subpath_is_created_only_for_a_writable_mount(volume: Path) -> None:
    with pytest.raises(FileNotFoundError), open_subpath(str(volume), "real/a/b", False):
        pass
    umask = os.umask(0o077)
    try:
        with open_subpath(str(volume), "./real//a/b/", True) as descriptor:
            assert os.path.samestat(os.fstat(descriptor), (volume / "real/a/b").stat())
    finally:
        os.umask(umask)
    assert (volume / "real/a").stat().st_mode & 0o777 == 0o755


REPLACE_SUBPATH = """
import os
from swarm.ports.volumes.csi_directories import bind_subpath, remove_mount_point
first = bind_subpath("volume", "real", "mounts", True)
assert bind_subpath("volume", "real", "mounts", True) == first
os.rename("volume/real", "volume/moved")
os.symlink("/", "volume/real")
assert os.listdir(first) == ["dangling"]
os.unlink("volume/real")
with open("volume/real", "w") as file:
    file.write("now a file")
second = bind_subpath("volume", "real", "mounts", True)
assert open(second).read() == "now a file" and not os.path.exists(first)
remove_mount_point(second)
assert not os.listdir("mounts") and os.listdir("volume/moved") == ["dangling"]
"""


def test_mounted_subpath_is_not_affected_by_a_link_that_replaces_it(volume: Path) -> None:
    script = f"import os, swarm; os.chdir({str(volume.parent)!r}){REPLACE_SUBPATH}"
    subprocess.run(["unshare", "--map-root-user", "--mount", sys.executable, "-c", script], check=True)


def test_only_an_empty_file_system_is_initialized(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    assert is_unused_directory(str(tmp_path))
    initialize_directory(str(tmp_path), os.geteuid(), os.getegid())
    assert not any(tmp_path.iterdir())
    (tmp_path / "lost+found/#12").mkdir(parents=True)
    initialize_directory(str(tmp_path), os.geteuid(), os.getegid())
    assert (tmp_path / "lost+found/#12").exists()
    (tmp_path / "data").touch()
    assert not is_unused_directory(str(tmp_path)) and not is_unused_directory(str(tmp_path / "data"))


@pytest.mark.parametrize(
    ("user", "ids"),
    [
        ("grafana", (472, 5)),
        ("472", (472, 5)),
        ("1000", (1000, 0)),
        ("1000:2000", (1000, 2000)),
        ("grafana:media", (472, 44)),
        (":media", (0, 44)),
        ("unknown", None),
        ("grafana:unknown", None),
        ("broken", None),
        ("9" * 5000, None),
    ],
    ids=lambda value: str(value)[:20],
)
def test_container_user_is_resolved_with_the_files_of_its_image(user: str, ids: tuple[int, int] | None) -> None:
    passwd = "root:x:0:0::/root:/bin/sh\n\nbroken:x\ngrafana:x:472:5::/:/bin/false\n"
    assert resolve_user(user, passwd, "media:x:44:\n") == ids
