"""Tests image transfers between two nodes' engines through their transfer processes. One real engine serves both nodes."""

from __future__ import annotations

import io
import os
import tarfile
from collections.abc import AsyncGenerator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

from swarm.ca.identity import PeerRole
from swarm.executors.docker.connection.engine import Engine
from swarm.ports.network.free_ports import free_port
from swarm.transfer import messages as transfer
from swarm.transfer.client import TransferProcess
from swarm.transfer.messages import Failure, FailureKind
from tests.transfer.outcomes import expect_failure, expect_success
from tests.wire.certs import TestCluster

pytestmark = pytest.mark.needs("engine")


@pytest.fixture(scope="module")
def engine() -> Engine:
    return Engine(os.environ)


def build_image(engine: Engine, name: str, *layers: bytes) -> str:
    """Build an image with these layers and return its ID."""
    context = io.BytesIO()
    with tarfile.open(fileobj=context, mode="w") as tar:
        lines = ["FROM scratch", *[f"COPY {number} /{number}" for number in range(len(layers))]]
        for path, data in [("Dockerfile", "\n".join(lines).encode()), *((str(n), d) for n, d in enumerate(layers))]:
            entry = tarfile.TarInfo(path)
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    context.seek(0)
    last = [*engine.api.build(fileobj=context, custom_context=True, tag=name, decode=True, rm=True)]  # type: ignore[no-untyped-call]
    assert "error" not in last[-1], last[-1]
    return str(engine.api.inspect_image(name)["Id"])  # type: ignore[no-untyped-call]


@pytest.fixture
def name(engine: Engine) -> Iterator[str]:
    found = f"swarm-test-{os.getpid()}:1"
    yield found
    for image in engine.api.images():
        for tag in image["RepoTags"] or ():
            if f"/swarm-test-{os.getpid()}:" in f"/{tag}":
                engine.api.remove_image(tag, force=True)


@asynccontextmanager
async def run_transfer_process(
    folder: Path, cluster: TestCluster, node_id: str, port: int
) -> AsyncGenerator[TransferProcess, None]:
    made = TransferProcess("/var/run/docker.sock", folder, port)
    async with trio.open_nursery() as nursery:
        started = trio.Event()
        nursery.start_soon(made.run, cluster.credentials(node_id, PeerRole.WORKER), cluster.id, started)
        await started.wait()
        yield made
        nursery.cancel_scope.cancel()


async def test_two_image_versions_arrive_intact_and_shared_layer_is_written_once(
    tmp_path: Path, engine: Engine, name: str
) -> None:
    base, cluster, (here, there) = os.urandom(3_000_000), TestCluster(), (free_port(), free_port())
    make = partial(trio.to_thread.run_sync, build_image, engine, name, base)
    async with (
        run_transfer_process(tmp_path / "a", cluster, "a" * 25, here) as source,
        run_transfer_process(tmp_path / "b", cluster, "b" * 25, there) as taker,
    ):
        for change in (b"one", b"two"):
            id = await make(change)
            offered = expect_success(await source.ask(transfer.ShareImage(name)))
            assert (offered.id, offered.is_fetched) == (id, False)
            reference = f"{name}@{offered.digest}"
            order = transfer.FetchImage(reference, (f"127.0.0.1:{here}",), f"127.0.0.1:{there}")
            brought = expect_success(await taker.ask(order))
            assert (brought.id, brought.digest) == (id, offered.digest)
        files = sum(path.stat().st_size for path in (tmp_path / "a" / "layers").iterdir())
        assert files < 1.1 * len(base), "the layer that both versions have was written once"
        assert {one.name for one in expect_success(await taker.ask(transfer.GetImageInventory())).images} == {name}


async def test_missing_image_and_unreachable_holder_are_reported(tmp_path: Path, name: str) -> None:
    async with run_transfer_process(tmp_path / "a", TestCluster(), "a" * 25, free_port()) as alone:
        missing = await alone.ask(transfer.ShareImage(name))
        assert missing == Failure(FailureKind.IMAGE_NOT_FOUND, f"this machine's engine has no image {name}")
        order = transfer.FetchImage(f"{name}@sha256:{'0' * 64}", (f"127.0.0.1:{free_port()}",), "127.0.0.1:1")
        assert expect_failure(await alone.ask(order)).kind is FailureKind.UNREACHABLE


async def test_node_of_another_cluster_cannot_fetch_image(tmp_path: Path, engine: Engine, name: str) -> None:
    here = free_port()
    await trio.to_thread.run_sync(build_image, engine, name, b"secret")
    async with (
        run_transfer_process(tmp_path / "a", TestCluster(), "a" * 25, here) as source,
        run_transfer_process(tmp_path / "b", TestCluster("cluster-b"), "b" * 25, free_port()) as stranger,
    ):
        offered = expect_success(await source.ask(transfer.ShareImage(name)))
        order = transfer.FetchImage(f"{name}@{offered.digest}", (f"127.0.0.1:{here}",), "127.0.0.1:1")
        assert expect_failure(await stranger.ask(order)).kind is FailureKind.UNREACHABLE


async def test_fetch_does_not_retag_locally_built_image(tmp_path: Path, engine: Engine, name: str) -> None:
    other = name.replace(":1", ":2")
    await trio.to_thread.run_sync(build_image, engine, name, b"shop")
    blog = await trio.to_thread.run_sync(build_image, engine, other, b"blog")
    async with run_transfer_process(tmp_path / "a", TestCluster(), "a" * 25, free_port()) as builder:
        digest = expect_success(await builder.ask(transfer.ShareImage(name))).digest
        await builder.ask(transfer.ShareImage(other))
        expect_success(await builder.ask(transfer.FetchImage(f"{other}@{digest}", (), "127.0.0.1:1")))
        unused = name.replace(":1", ":3")
        await builder.ask(transfer.FetchImage(f"{unused}@{digest}", (), "127.0.0.1:1", assigns_name=False))
    assert (await engine.inspect("image", other))["Id"] == blog
    assert await engine.find("image", unused) is None
