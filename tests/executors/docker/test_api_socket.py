"""Tests that containers that mount the Docker socket get the node's API socket instead."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
import trio

from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.api_socket import SOCKET_MOUNT_DIR, substitute_api_socket
from swarm.executors.docker.connection.engine import Engine
from swarm.model.specs import ContainerSpec, Mount
from swarm.model.states import MountType
from tests.executors.docker.world import DockerHarness, running_executor, sh

SOCKET = Mount("/var/run/docker.sock", "/var/run/docker.sock", MountType.BIND)
OTHER = Mount("/data", "data")
FOLDER = Mount(SOCKET_MOUNT_DIR, "/state/api", MountType.BIND, read_only=True)
FILE = Mount("/var/run/docker.sock", "/state/api/docker.sock", MountType.BIND)
RUN = Mount("/run", type=MountType.TMPFS)


@pytest.mark.parametrize(
    ("spec", "mounts", "links"),
    [
        (ContainerSpec("x", mounts=(OTHER,)), (OTHER,), ()),
        (ContainerSpec("x", mounts=(SOCKET, OTHER)), (OTHER, FOLDER), ("/var/run/docker.sock",)),
        (ContainerSpec("x", mounts=(SOCKET,), read_only=True), (FILE,), ()),
        (ContainerSpec("x", mounts=(SOCKET, RUN)), (RUN, FILE), ()),
    ],
)
def test_docker_socket_mount_is_replaced_with_api_socket(
    spec: ContainerSpec, mounts: tuple[Mount, ...], links: tuple[str, ...]
) -> None:
    found, linked = substitute_api_socket(spec, "/state/api", "docker.sock")
    assert (found.mounts, linked) == (mounts, links)
    assert substitute_api_socket(spec, "", "") == (spec, ())


@pytest.mark.needs("engine")
async def test_container_sees_new_socket_after_daemon_restart(harness: DockerHarness, tmp_path: Path) -> None:
    place = tmp_path / "api"
    place.mkdir()
    look = "stat -L -c %i /var/run/docker.sock"
    script = f"{look}; while [ ! -e {SOCKET_MOUNT_DIR}/again ]; do sleep 0.1; done; {look}"
    workload = harness.container(sh(harness, script, mounts=(SOCKET,)))
    executor = DockerExecutor(Engine({}), harness.node_id, str(harness.files), api_socket=str(place / "docker.sock"))
    first = _listen(place)
    with trio.fail_after(60):
        async with running_executor(executor):
            controller = executor.controller(workload)
            try:
                await controller.prepare()
                await controller.start()
                await trio.sleep(1)
                (place / "docker.sock").unlink()
                (place / "keeps the number of the old file").touch()
                second = _listen(place)
                (place / "again").touch()
                assert (await controller.wait()).code == 0
                output = await trio.to_thread.run_sync(harness.engine.api.logs, workload.name)
            finally:
                with trio.CancelScope(shield=True):
                    await controller.remove()
    assert output.decode().split() == [str(first), str(second)]


def _listen(place: Path) -> int:
    """Bind the socket as a newly started daemon would, and return its inode number."""
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(place / "docker.sock"))
    return (place / "docker.sock").stat().st_ino
