"""Tests the Docker SDK on a node's socket, which serves both the cluster and the node's engine at one address."""

from __future__ import annotations

import io
import secrets
import socket
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.testing.daemons import local_cluster

pytestmark = [pytest.mark.needs("engine"), pytest.mark.integration]


@pytest.fixture(scope="module")
def client() -> Iterator[Any]:
    import docker

    with local_cluster() as cluster:
        cluster.start("m")
        path = Path(cluster.socket("m")).with_name("docker.sock")
        client = docker.DockerClient(base_url=f"unix://{path}", timeout=180)
        yield client
        client.close()


@pytest.fixture
def container(client: Any, busybox_image: str) -> Iterator[Any]:
    """Create a container that echoes its input in uppercase."""
    name = f"swarm-test-api-{secrets.token_hex(4)}"
    made = client.containers.create(busybox_image, ["tr", "a-z", "A-Z"], name=name, stdin_open=True)
    yield made
    made.remove(force=True)


def test_attach_delivers_all_input_and_returns_all_output(client: Any, container: Any) -> None:
    attached = client.api.attach_socket(container.id, {"stdin": 1, "stdout": 1, "stream": 1})
    container.start()
    attached._sock.sendall(b"word\n" * 20_000)
    attached._sock.shutdown(socket.SHUT_WR)
    received = b""
    while data := attached._sock.recv(65_536):
        received += data
    attached._response.close()  # `attached.close()` would leave the connection open
    output = b""
    while received:  # multiplexed frames: a stream ID byte, three zeros, and the length
        size = int.from_bytes(received[4:8], "big")
        output, received = output + received[8 : 8 + size], received[8 + size :]
    assert output == b"WORD\n" * 20_000
    assert container.wait(timeout=180)["StatusCode"] == 0


def test_exec_and_file_copy_work_in_a_container(container: Any) -> None:
    container.start()
    assert container.exec_run(["sh", "-c", "echo out; exit 7"]) == (7, b"out\n")
    content = bytes(range(256)) * 10_000
    with io.BytesIO() as data:
        with tarfile.open(fileobj=data, mode="w") as archive:
            entry = tarfile.TarInfo("file")
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
        assert container.put_archive("/", data.getvalue())
    parts, about = container.get_archive("/file")
    assert about["size"] == len(content)
    with tarfile.open(fileobj=io.BytesIO(b"".join(parts))) as archive:
        found = archive.extractfile("file")
        assert found is not None and found.read() == content


def test_event_stream_merges_engine_and_cluster_events(client: Any, container: Any) -> None:
    events = client.events(decode=True, filters={"type": ["container", "config"]})
    config = client.configs.create(name="settings", data=b"x")
    container.start()
    seen = set()
    for event in events:
        seen.add((event["Type"], event["Actor"]["ID"]))
        if {("config", config.id), ("container", container.id)} <= seen:
            break
    events.close()
    config.remove()


def test_info_describes_both_the_engine_and_the_cluster(client: Any) -> None:
    about = client.info()
    assert about["Swarm"]["ControlAvailable"]
    assert about["ServerVersion"]
    assert [node.id for node in client.nodes.list()] == [about["Swarm"]["NodeID"]]
