"""Tests that the directories of an engine's images are found, wherever containerd keeps its store."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from swarm.ports.storage import image_store
from swarm.ports.storage.image_store import CONTAINERD_STORE_STATUS, SYSTEM_CONTAINERD_DIRECTORY, ImageStoreLocator


def make_info(socket: Path | None) -> dict[str, Any]:
    info = {"DockerRootDir": "/attached/docker", "Driver": "overlayfs", "DriverStatus": [CONTAINERD_STORE_STATUS]}
    return info if socket is None else {**info, "Containerd": {"Address": str(socket)}}


@pytest.fixture
def containerd() -> Iterator[Path]:
    """Run a containerd whose socket is `socket`, and whose files are in `root`, in the returned directory."""
    with tempfile.TemporaryDirectory() as name:  # the path of a socket must be short
        directory = Path(name)
        (directory / "config").write_text(
            f'version = 2\nroot = "{name}/root"\nstate = "{name}/state"\n'
            'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n'
            f'[grpc]\naddress = "{name}/socket"\n'
        )
        with subprocess.Popen(["containerd", "--config", f"{name}/config"], stderr=subprocess.DEVNULL) as process:
            try:
                yield directory
            finally:
                process.terminate()


@pytest.mark.needs("root", "dockerd")
async def test_containerd_store_is_where_containerd_says(containerd: Path) -> None:
    locator, info = ImageStoreLocator(), make_info(containerd / "socket")
    with trio.fail_after(60):
        while (found := await locator.find_directories(info)) == ("/attached/docker",):
            await trio.sleep(0.1)  # containerd is starting
    names = "io.containerd.content.v1.content", "io.containerd.snapshotter.v1.overlayfs"
    assert sorted(found) == [str(containerd / "root" / name) for name in names]
    (containerd / "socket").unlink()
    assert await locator.find_directories(info) == found


async def test_classic_store_is_in_the_engines_directory(tmp_path: Path) -> None:
    info = {**make_info(tmp_path / "socket"), "Driver": "overlay2", "DriverStatus": [["Backing Filesystem", "extfs"]]}
    assert await ImageStoreLocator().find_directories(info) == ("/attached/docker",)


async def test_containerd_that_cannot_be_asked_has_its_default_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(image_store, "SYSTEM_CONTAINERD_SOCKETS", (str(tmp_path / "system"),))
    locator = ImageStoreLocator()
    assert await locator.find_directories(make_info(None)) == (SYSTEM_CONTAINERD_DIRECTORY,)
    assert await locator.find_directories(make_info(tmp_path / "system")) == (SYSTEM_CONTAINERD_DIRECTORY,)
    assert await locator.find_directories(make_info(tmp_path / "own")) == ("/attached/docker",)
