"""Tests image pulls: deduplication, pinning by digest, and error messages. Uses a real engine."""

from __future__ import annotations

import hashlib
import json
import os
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from swarm.executors.base import ExecutorError, LogOptions, TemporaryError
from swarm.executors.docker.image_pulls import resolve_image_digest
from swarm.model.specs import ContainerSpec
from tests.executors.docker.world import DockerHarness, prepared_controller, running_executor

pytestmark = pytest.mark.needs("engine")


class Registry:
    """A fake registry that implements the pull side of the registry protocol."""

    def __init__(self) -> None:
        self.blobs: dict[str, tuple[str, bytes]] = {}
        self.manifests: dict[str, tuple[str, bytes]] = {}
        self.requests: list[str] = []
        self.gate = threading.Event()
        self.gate.set()
        registry = self

        class Handler(BaseHTTPRequestHandler):
            # Newer engines try TLS first and fall back if they get an HTTP response. Without a version, Python sends no
            # status line.
            default_request_version = "HTTP/1.0"

            def do_GET(self) -> None:
                registry.requests.append(f"{self.command} {self.path}")
                registry.gate.wait(20)
                name = self.path.rpartition("/")[2]
                found = (registry.manifests if "/manifests/" in self.path else registry.blobs).get(name)
                if self.path == "/v2/":
                    found = ("application/json", b"{}")
                kind, body = found or ("application/json", b'{"errors":[{"code":"MANIFEST_UNKNOWN"}]}')
                self.send_response(200 if found else 404)
                self.send_header("Content-Type", kind)
                self.send_header("Content-Length", str(len(body)))
                self.send_header("Docker-Content-Digest", digest(body))
                self.end_headers()
                if self.command == "GET":
                    self.wfile.write(body)

            do_HEAD = do_GET

            def log_message(self, *_: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.05,))

    def add(self, tag: str, layer: bytes) -> None:
        """Add an image that has one uncompressed layer."""
        content: dict[str, Any] = {
            "architecture": "amd64" if os.uname().machine == "x86_64" else "arm64",
            "os": "linux",
            "config": {"Cmd": ["/bin/busybox", "echo", "pulled"]},
            "rootfs": {"type": "layers", "diff_ids": [digest(layer)]},
        }
        config = json.dumps(content).encode()
        self.blobs[digest(config)] = ("application/octet-stream", config)
        self.blobs[digest(layer)] = ("application/octet-stream", layer)
        kind = "application/vnd.docker.distribution.manifest.v2+json"
        manifest = {
            "schemaVersion": 2,
            "mediaType": kind,
            "config": {
                "mediaType": "application/vnd.docker.container.image.v1+json",
                "size": len(config),
                "digest": digest(config),
            },
            "layers": [
                {
                    "mediaType": "application/vnd.docker.image.rootfs.diff.tar",
                    "size": len(layer),
                    "digest": digest(layer),
                }
            ],
        }
        body = json.dumps(manifest).encode()
        self.manifests[tag] = self.manifests[digest(body)] = (kind, body)


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


@pytest.fixture
def registry() -> Iterator[Registry]:
    import io
    import tarfile

    found = Registry()
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        tar.add("/bin/busybox", "bin/busybox")
    found.add("v1", layer.getvalue())
    found.thread.start()
    yield found
    found.gate.set()
    found.server.shutdown()
    found.server.server_close()
    found.thread.join()


async def test_concurrent_tasks_share_one_image_pull(harness: DockerHarness, registry: Registry) -> None:
    image = f"127.0.0.1:{registry.server.server_port}/swarm/test:v1"
    workloads = [harness.container(ContainerSpec(image)) for _ in range(3)]
    registry.gate.clear()
    with trio.fail_after(60):
        async with running_executor(harness.executor()) as executor:
            controllers = [executor.controller(workload) for workload in workloads]
            try:
                with trio.move_on_after(0.3):
                    await controllers[0].prepare()
                async with trio.open_nursery() as nursery:
                    for controller in controllers:
                        nursery.start_soon(controller.prepare)
                    await trio.sleep(0.2)
                    registry.gate.set()
                await controllers[2].start()
                assert (await controllers[2].wait()).code == 0
                assert [line.data async for line in controllers[2].logs(LogOptions())] == [b"pulled"]
            finally:
                with trio.CancelScope(shield=True):
                    for controller in controllers:
                        await controller.remove()
                    await trio.to_thread.run_sync(harness.engine.api.remove_image, image)
    assert sum("GET" in line and "/blobs/" in line for line in registry.requests) == 2, registry.requests


async def test_image_pinned_by_digest_is_unaffected_by_retagging(harness: DockerHarness, registry: Registry) -> None:
    tag = f"127.0.0.1:{registry.server.server_port}/swarm/test:v1"
    image = await trio.to_thread.run_sync(resolve_image_digest, tag, "", os.environ)
    assert image == f"{tag}@{digest(registry.manifests['v1'][1])}"
    registry.manifests["v1"] = ("application/json", b"{}")  # The tag now points to a manifest that no engine can run.
    workload = harness.container(ContainerSpec(image))
    async with prepared_controller(harness, workload) as controller:
        await controller.start()
        assert (await controller.wait()).code == 0
    await trio.to_thread.run_sync(harness.engine.api.remove_image, image)


@pytest.mark.parametrize(
    ("image", "words"),
    [
        (
            "127.0.0.1:9/swarm/none:latest",
            "127.0.0.1:9/swarm/none:latest is not on this node and cannot be pulled: .*refused",
        ),
        ("Bad Image", "Bad Image"),
    ],
)
async def test_unreachable_or_invalid_image_fails_permanently(harness: DockerHarness, image: str, words: str) -> None:
    async with running_executor(harness.executor()) as executor:
        with pytest.raises(ExecutorError, match=words) as refused:
            await executor.controller(harness.container(ContainerSpec(image))).prepare()
        assert not isinstance(refused.value, TemporaryError)


async def test_image_missing_from_registry_fails_prepare(harness: DockerHarness, registry: Registry) -> None:
    image = f"127.0.0.1:{registry.server.server_port}/swarm/test:v2"
    async with running_executor(harness.executor()) as executor:
        with pytest.raises(
            ExecutorError, match=r"test:v2 is not on this node and cannot be pulled: .*(manifest|not found)"
        ):
            await executor.controller(harness.container(ContainerSpec(image))).prepare()


@pytest.mark.parametrize("is_pinned", [True, False])
async def test_only_an_image_that_swarm_alone_has_pulled_is_deleted(
    harness: DockerHarness, registry: Registry, is_pinned: bool
) -> None:
    repository, api = f"127.0.0.1:{registry.server.server_port}/swarm/test", harness.engine.api
    image = f"{repository}:v1" + f"@{digest(registry.manifests['v1'][1])}" * is_pinned
    mine = f"{repository}-mine:v1"

    async def pull() -> list[str]:
        """Pull the image for a task, and return the IDs that a restarted daemon finds recorded."""
        async with running_executor(harness.executor()) as executor:
            executor.use_images(cast(Any, SimpleNamespace(bring=find_nothing, login=find_nothing)))
            await executor.prefetch_image(image, "")
        return [record.image.id for record in harness.executor().pulled_images.records]

    async def find_nothing(_: str) -> None:
        return None

    async def is_kept_by_cleanup(id: str) -> bool:
        await harness.executor().pulled_images.remove(id)
        return id in api.images(quiet=True)

    [id] = await pull()
    try:
        container = api.create_container(id)
        is_kept = await is_kept_by_cleanup(id)
        api.remove_container(container)
        assert is_kept and not await is_kept_by_cleanup(id)
        api.pull(mine)  # the user has the image first, under another name
        assert not await pull() and await is_kept_by_cleanup(id)
        api.remove_image(id, force=True)
        assert await pull() == [id]
        api.tag(id, mine)
        assert await is_kept_by_cleanup(id) and api.inspect_image(image)
        await harness.executor().pulled_images.refresh()
        assert not harness.executor().pulled_images.records
    finally:
        if id in api.images(quiet=True):
            api.remove_image(id, force=True)
