"""The entry point of the transfer process: `python -m swarm.transfer.process ENGINE_SOCKET STATE_DIRECTORY`.

The daemon first passes its listening sockets over the channel, and then sends frames (`channel.py`). The process exits when the
channel closes, which happens when the daemon exits or lets an idle process sleep.
"""

from __future__ import annotations

import logging
import os
import resource
import socket
import sys
from collections.abc import Callable
from contextlib import aclosing, suppress
from pathlib import Path
from typing import assert_never

import trio

from swarm.http.server import HttpServer
from swarm.http.values import HandlerResult, HttpRequest
from swarm.model.volumes.prune_guard import PRUNE_GUARD_FILE
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import disk
from swarm.ports.storage.image_blobs import BlobStore
from swarm.transfer.channel import (
    CHANNEL_FD,
    CancelFrame,
    ConfigFrame,
    FailureFrame,
    IdleFrame,
    ProcessChannel,
    ProgressFrame,
    RequestFrame,
    ResultFrame,
    encode_result,
    open_process_channel,
)
from swarm.transfer.compose.files import DiskProjectFiles
from swarm.transfer.compose.projects import ComposeProjects
from swarm.transfer.dispatch import RequestDispatcher
from swarm.transfer.engine import LocalEngine
from swarm.transfer.images.blob_exchange import BlobExchange
from swarm.transfer.images.catalog import ImageCatalog
from swarm.transfer.images.image_transfer import ImageTransfer
from swarm.transfer.images.layouts import ImageLayouts
from swarm.transfer.images.own_tags import OwnTags
from swarm.transfer.images.registry import REGISTRY_HTTP_LIMITS, LoopbackRegistry, open_registry_listener
from swarm.transfer.images.uploads import ImageUploads
from swarm.transfer.messages import Failure, FailureKind
from swarm.transfer.peers import PeerEndpoint
from swarm.transfer.state_files import (
    BLOBS_DIRECTORY,
    CATALOG_FILE,
    IMPORTS_DIRECTORY,
    OWN_TAGS_FILE,
    REGISTRY_FILE,
    is_disk_full,
)
from swarm.transfer.volumes.access import EngineVolumes
from swarm.transfer.volumes.failover import FailoverHandler
from swarm.transfer.volumes.migration import MIGRATION_URL_PREFIX, VolumeMigration
from swarm.transfer.volumes.replication import REPLICATION_URL_PREFIX, VolumeReplication
from swarm.transfer.volumes.snapshot_files import DiskSnapshotFiles
from swarm.transfer.volumes.snapshots import VolumeSnapshots

BLOB_TTL_S = 600.0
"""Seconds that a cached blob is kept after it was last read."""
IDLE_CHECK_INTERVAL_S = 30.0
"""Seconds between the checks of whether the process is idle and whether any cached blobs have expired."""
LISTENERS_MAX = 8
CANCELLED_FAILURE = Failure(FailureKind.TEMPORARY, "the request was cancelled")


async def _run_with_progress(channel: ProcessChannel, dispatcher: RequestDispatcher, frame: RequestFrame) -> object:
    """Run a request and return its result or failure. All of the request's progress frames are sent before this
    function returns.
    """
    queue, queued = trio.open_memory_channel[str](1)

    def on_progress(text: str) -> None:
        with suppress(trio.WouldBlock):  # a slow daemon must not delay the transfer, and another update will follow
            queue.send_nowait(text)

    async def send_progress() -> None:
        async for text in queued:
            await channel.send(ProgressFrame(frame.id, text))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send_progress)
        outcome = await dispatcher.dispatch(frame.request, on_progress)
        queue.close()
    return outcome


async def serve_daemon(
    channel: ProcessChannel, endpoint: PeerEndpoint, dispatcher: RequestDispatcher, has_work: Callable[[], bool]
) -> None:
    """Run the daemon's requests concurrently until the channel closes, and then cancel those that are left."""
    scopes: dict[int, trio.CancelScope] = {}

    async def report_idleness() -> None:
        while True:
            await trio.sleep(IDLE_CHECK_INTERVAL_S)
            if dispatcher.is_idle and not has_work():
                await channel.send(IdleFrame())

    async def run_request(frame: RequestFrame) -> None:
        outcome: object = CANCELLED_FAILURE
        with scopes[frame.id]:
            outcome = await _run_with_progress(channel, dispatcher, frame)
        del scopes[frame.id]
        if isinstance(outcome, Failure):
            await channel.send(FailureFrame(frame.id, outcome))
        else:
            await channel.send(ResultFrame(frame.id, encode_result(outcome)))

    async with trio.open_nursery() as nursery, aclosing(channel.receive_frames()) as frames:
        nursery.start_soon(report_idleness)
        async for frame in frames:
            match frame:
                case ConfigFrame():
                    endpoint.configure(frame)
                case RequestFrame():
                    # The scope is created here, because the cancellation may arrive before the task starts.
                    scopes[frame.id] = trio.CancelScope()
                    nursery.start_soon(run_request, frame)
                case CancelFrame():
                    if frame.id in scopes:
                        scopes[frame.id].cancel()
                case _:
                    assert_never(frame)
        nursery.cancel_scope.cancel()


async def _expire_blobs(blobs: BlobStore) -> None:
    while True:
        await trio.sleep(IDLE_CHECK_INTERVAL_S)
        blobs.drop_unused_blobs(0 if is_disk_full(str(blobs.folder)) else BLOB_TTL_S)


def _receive_sockets() -> tuple[trio.SocketStream, list[trio.SocketListener]]:
    """Return the stream to the daemon, and the listening sockets that the daemon passes over it."""
    with socket.socket(fileno=CHANNEL_FD) as inherited:
        _, descriptors, _, _ = socket.recv_fds(inherited, 1, LISTENERS_MAX)
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(inherited.dup()))
    return stream, [trio.SocketListener(trio.socket.from_stdlib_socket(socket.socket(fileno=fd))) for fd in descriptors]


async def main(engine_socket: str, directory: Path) -> None:
    """Serve the daemon, the local engine and other nodes until the daemon closes the channel."""
    disk.make_directory(str(directory))
    clock, entropy, endpoint = SystemClock(), SystemEntropy(), PeerEndpoint()
    engine = LocalEngine(engine_socket, str(directory / PRUNE_GUARD_FILE))
    stream, peer_listeners = _receive_sockets()
    port = int(peer_listeners[0].socket.getsockname()[1])
    registry_listener, login = await open_registry_listener(directory / REGISTRY_FILE, entropy)
    catalog, blobs = ImageCatalog(directory / CATALOG_FILE), BlobStore(directory / BLOBS_DIRECTORY)
    async with stream, trio.open_nursery() as nursery:
        images = ImageTransfer(
            engine, blobs, catalog, login, clock, entropy, nursery, OwnTags(directory / OWN_TAGS_FILE)
        )
        images.exchange = BlobExchange(blobs, endpoint.dial, entropy, images.regenerate_blob)
        registry = LoopbackRegistry(
            blobs, login, entropy, images.get_blob, images.find_skippable_layer, images.pushed_digests
        )
        migration = VolumeMigration(engine, endpoint.dial)
        replication = VolumeReplication(engine, endpoint.dial, directory)
        snapshots = VolumeSnapshots(EngineVolumes(engine), DiskSnapshotFiles(replication.capture), clock)
        uploads = ImageUploads(images, engine, blobs, catalog, clock)
        layouts = ImageLayouts(images, blobs, catalog)
        projects = ComposeProjects(engine, DiskProjectFiles(EngineVolumes(engine)), directory / IMPORTS_DIRECTORY)
        dispatcher = RequestDispatcher(
            images, uploads, layouts, engine, port, migration, replication, FailoverHandler(engine), snapshots, projects
        )

        async def route_http_request(request: HttpRequest) -> HandlerResult:
            if request.path.startswith(REPLICATION_URL_PREFIX):
                return await replication.handle_http(request)
            if request.path.startswith(MIGRATION_URL_PREFIX):
                return await migration.handle_http(request)
            return await images.exchange.handle_http(request)

        def has_work() -> bool:
            return any(part.has_work for part in (images, uploads, migration, replication, snapshots))

        nursery.start_soon(HttpServer(registry.handle_http, REGISTRY_HTTP_LIMITS).serve, registry_listener)
        nursery.start_soon(replication.run)
        nursery.start_soon(snapshots.delete_abandoned_holds)
        nursery.start_soon(endpoint.serve, route_http_request, peer_listeners)
        nursery.start_soon(_expire_blobs, blobs)
        await serve_daemon(open_process_channel(stream), endpoint, dispatcher, has_work)
        uploads.abort_all()
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    if os.fork():
        os._exit(0)  # the child is reparented, so the daemon does not have to reap it
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)-7s %(name)s: %(message)s")
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    trio.run(main, sys.argv[1], Path(sys.argv[2]))
