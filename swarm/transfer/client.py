"""The daemon's side of the transfer process: starts it, sends it requests, and returns their results.

The process needs about 40 MB, so it exits after a minute without work; this is called sleeping. The next request or incoming
connection starts it again. To notice connections, the daemon owns the listening sockets and passes them to each new process, as
in socket activation. A request for the image list is answered from a cache while the engine still has all listed images.
"""

from __future__ import annotations

import json
import logging
import os
import socket
import sys
from collections.abc import Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import TypeVar, assert_never, cast

import trio
from attrs import define, evolve, field

from swarm.ca.credentials import Credentials
from swarm.http.docker_client import EngineError
from swarm.model.image import make_pinned_name
from swarm.ports.storage import disk
from swarm.ports.system import processes
from swarm.ports.system.processes import SpawnRequest
from swarm.runtime.scope import run_shielded
from swarm.transfer.channel import (
    CHANNEL_FD,
    CancelFrame,
    ConfigFrame,
    DaemonChannel,
    DaemonFrame,
    FailureFrame,
    IdleFrame,
    ProgressFrame,
    RequestFrame,
    ResultFrame,
    decode_result,
    open_daemon_channel,
)
from swarm.transfer.engine import LocalEngine
from swarm.transfer.images.catalog import IMMUTABLE_NAME_PATTERN
from swarm.transfer.messages import (
    AnyTransferRequest,
    Failure,
    FailureKind,
    GetImageInventory,
    ImageInventory,
    TransferRequest,
)
from swarm.transfer.service import OnProgress, ignore_progress
from swarm.transfer.state_files import CATALOG_FILE, PAUSED_CONTAINERS_FILE, REMOVED_NODES_FILE, is_disk_full

log = logging.getLogger(__name__)

R = TypeVar("R")

TRANSFER_PROCESS_MODULE = "swarm.transfer.process"
DEFAULT_TRANSFER_PORT = 4243
"""The TCP port on which the transfer process accepts connections from other nodes. If the port is taken, for example
because several nodes run on one host, any free port is used instead.
"""
PORT_RELEASE_TIMEOUT_S = 3.0
"""Seconds to wait for the previous daemon's transfer process to release the port."""
PORT_POLL_INTERVAL_S = 0.1
PROCESS_START_TIMEOUT_S = 300.0
"""Seconds that a request waits for a transfer process that is starting. An overloaded host can need over a minute."""
PROCESS_STARTING_FAILURE = Failure(
    FailureKind.TEMPORARY, "the transfer process is still starting; the node may be overloaded"
)
PROCESS_EXITED_FAILURE = Failure(
    FailureKind.TEMPORARY, "the transfer process exited; see the daemon's log for the reason"
)


@define(eq=False)
class _PendingRequest:
    """A request that has not been answered yet."""

    on_progress: OnProgress
    outcome: ResultFrame | Failure = PROCESS_EXITED_FAILURE
    done: trio.Event = field(factory=trio.Event)


class TransferProcess:
    """A `TransferService` that is backed by a child process. The child process exists only while `run` is running. Any
    task may send requests.
    """

    def __init__(self, engine_socket: str, directory: Path, port: int = DEFAULT_TRANSFER_PORT) -> None:
        self._engine_socket = engine_socket
        self._directory = directory
        self._port = port
        self._engine = LocalEngine(engine_socket)
        self._channel: DaemonChannel | None = None
        self._last_id = 0
        self._pending: dict[int, _PendingRequest] = {}
        self._config: ConfigFrame | None = None
        self._removed_nodes: tuple[str, ...] | None = None
        """The IDs of the removed nodes, whose connections must be refused. None until the IDs are read from disk or
        received from the leader.
        """
        self._wake_requested: trio.Event | None = None
        """An event that is set to restart the transfer process after an idle exit. The event exists from the idle exit
        until the new process accepts requests, and is None at all other times.
        """
        self._awake = trio.Event()
        """An event that is set when the process accepts requests, or when `run` ends. It is replaced after each exit."""
        self._is_running = False
        """Whether `run` is running."""
        self._image_list: ImageInventory | None = None
        """The result of the latest `GetImageInventory`; None if that failed."""

    @property
    def is_asleep(self) -> bool:
        """Whether the process has exited for lack of work, and will be started on demand."""
        return self._wake_requested is not None

    def has_saved_state(self) -> bool:
        """Return whether an earlier transfer process left images to serve or containers to unpause."""
        return any(disk.is_file(f"{self._directory}/{name}") for name in (CATALOG_FILE, PAUSED_CONTAINERS_FILE))

    async def run(self, credentials: Credentials, cluster_id: str, started: trio.Event) -> None:
        """Run the transfer process, and restart it on demand after each idle exit. Return if the process dies
        unexpectedly. Canceling this call terminates the process.
        """
        self._is_running = True
        listeners: list[trio.SocketListener] = []
        try:
            await self.set_credentials(credentials, cluster_id)
            listeners = await open_listeners(self._port)
            while await self._run_process(started, listeners):
                log.debug("the transfer process is idle and has exited")
                await self._wait_for_request_or_connection(listeners)
        finally:
            self._awake.set()
            self._is_running, self._wake_requested, self._awake = False, None, trio.Event()
            for listener in listeners:
                listener.socket.close()

    async def _run_process(self, started: trio.Event, listeners: Sequence[trio.SocketListener]) -> bool:
        """Start the transfer process and wait for it to exit. Return True if it exited because it was idle, and False
        if it died unexpectedly.
        """
        parent_socket, child_socket = socket.socketpair()
        with child_socket:
            command = (sys.executable, "-m", TRANSFER_PROCESS_MODULE, self._engine_socket, str(self._directory))
            pid = processes.spawn(SpawnRequest(command, os.environ, {2: 2, CHANNEL_FD: child_socket.fileno()}))
        socket.send_fds(parent_socket, [b"\n"], [listener.socket.fileno() for listener in listeners])
        async with trio.SocketStream(trio.socket.from_stdlib_socket(parent_socket)) as stream:
            # The spawned process forks and exits at once, and its child does the work.
            parent = processes.stat(pid)
            if parent is not None:
                await processes.wait_for_exit(parent.id)
            processes.reap(pid)
            channel = self._channel = open_daemon_channel(stream)
            try:
                await self._send_config()
                started.set()
                self._wake_requested = None
                self._awake.set()
                return await self._receive_frames(channel)
            finally:
                self._channel = None
                if self._awake.is_set():
                    self._awake = trio.Event()
                for pending in self._pending.values():
                    pending.done.set()
                self._pending.clear()

    async def _wait_for_request_or_connection(self, listeners: Sequence[trio.SocketListener]) -> None:
        """Wait for a request, or for a connection from another node. The connection stays in the listen queue."""
        wake_requested = self._wake_requested
        assert wake_requested is not None, "the transfer process must be asleep"

        async def wait_for_connection(listener: trio.SocketListener) -> None:
            await trio.lowlevel.wait_readable(listener.socket)
            wake_requested.set()

        async with trio.open_nursery() as nursery:
            for listener in listeners:
                nursery.start_soon(wait_for_connection, listener)
            await wake_requested.wait()
            nursery.cancel_scope.cancel()

    async def _receive_frames(self, channel: DaemonChannel) -> bool:
        """Deliver progress reports and results to the waiting callers. Return True once the transfer process is idle
        and may exit, and False if it dies.
        """
        async with aclosing(channel.receive_frames()) as frames:
            async for frame in frames:
                match frame:
                    case ProgressFrame():
                        self._pending[frame.id].on_progress(frame.text)
                    case ResultFrame() | FailureFrame():
                        pending = self._pending.pop(frame.id)
                        pending.outcome = frame.failure if isinstance(frame, FailureFrame) else frame
                        pending.done.set()
                    case IdleFrame():
                        # A request may have crossed this frame. Only the daemon can tell, so it makes the decision.
                        if not self._pending:
                            self._wake_requested, self._awake = trio.Event(), trio.Event()
                            return True
                    case _:
                        assert_never(frame)
        return False

    async def set_credentials(self, credentials: Credentials, cluster_id: str) -> None:
        """Authenticate to other nodes with these credentials from now on."""
        self._config = ConfigFrame(cluster_id, credentials.certificate_pem, credentials.key_pem, credentials.root_pem)
        await self._send_config()

    async def refuse_nodes(self, node_ids: Sequence[str]) -> None:
        """Save and apply the list of nodes whose connections must be refused. If the transfer process is not running,
        it receives the list when it restarts, before it accepts any connection.
        """
        if tuple(node_ids) == self._removed_nodes:
            return
        self._removed_nodes = tuple(node_ids)
        try:
            disk.make_directory(str(self._directory))
            disk.replace_bytes(str(self._directory / REMOVED_NODES_FILE), json.dumps(self._removed_nodes).encode())
        except OSError as error:
            log.warning("cannot save the list of removed nodes: %s", error)
        await self._send_config()

    async def _send_config(self) -> None:
        if self._removed_nodes is None:
            self._removed_nodes = _read_removed_nodes(self._directory / REMOVED_NODES_FILE)
        if self._config is not None:
            await self._send_frame(evolve(self._config, removed_nodes=self._removed_nodes))

    async def ask(self, request: TransferRequest[R], on_progress: OnProgress = ignore_progress) -> R | Failure:
        """Send a request, starting the transfer process first if it has exited while idle. Return the result, or a
        `Failure`.
        """
        wants_image_list = isinstance(request, GetImageInventory)
        if self.is_asleep:
            image_list = self._image_list
            if wants_image_list and image_list is not None and await self._is_image_list_current(image_list):
                return cast("R", image_list)
        if not await self._wait_until_started():
            return PROCESS_STARTING_FAILURE
        outcome = await self._send_and_await_result(request, on_progress)
        result = outcome if isinstance(outcome, Failure) else decode_result(request, outcome)
        if wants_image_list:
            self._image_list = result if isinstance(result, ImageInventory) else None
        return result

    async def _send_and_await_result(
        self, request: TransferRequest[R], on_progress: OnProgress
    ) -> ResultFrame | Failure:
        self._last_id += 1
        id = self._last_id
        pending = self._pending[id] = _PendingRequest(on_progress)
        try:
            if not await self._send_frame(RequestFrame(id, cast("AnyTransferRequest", request))):
                self._pending.pop(id, None)
                return PROCESS_EXITED_FAILURE
            await pending.done.wait()
        finally:
            if id in self._pending:
                # The caller was cancelled. The entry stays, because the process will still answer and must not sleep before.
                pending.on_progress = ignore_progress
                if request.is_cancelled_with_caller:
                    await run_shielded(partial(self._send_frame, CancelFrame(id)))
        return pending.outcome

    async def _wait_until_started(self) -> bool:
        """Wake the process, and wait until it accepts requests or has failed. Return False if that takes too long."""
        if self._wake_requested is not None:
            self._wake_requested.set()
        with trio.move_on_after(PROCESS_START_TIMEOUT_S):
            if self._is_running and not self._awake.is_set():
                await self._awake.wait()
            return True
        return False

    async def _is_image_list_current(self, image_list: ImageInventory) -> bool:
        """Return whether a cached image list is still valid. It is valid if the engine still has every listed
        image, and the disk's usage has not crossed the disk-full threshold in either direction.
        """
        if is_disk_full(image_list.engine_directory, *image_list.other_directories) != image_list.is_disk_full:
            return False
        names = {make_pinned_name(f"{image.name}@{image.digest}") for image in image_list.images}
        try:
            return not names or names <= (await self._engine.list_image_names(IMMUTABLE_NAME_PATTERN)).keys()
        except EngineError:
            return True  # an engine that is down has not lost its images

    async def _send_frame(self, frame: DaemonFrame) -> bool:
        return self._channel is not None and await self._channel.send(frame)


def _read_removed_nodes(path: Path) -> tuple[str, ...]:
    """Return the saved IDs of removed nodes. If the file is missing or damaged, the leader's next list replaces it."""
    try:
        return tuple([str(node_id) for node_id in json.loads(disk.read_bytes(str(path)))])
    except (OSError, ValueError, TypeError):
        return ()


async def open_listeners(port: int) -> list[trio.SocketListener]:
    """Listen on `port`, or on any free port if it is still taken after `PORT_RELEASE_TIMEOUT_S`."""
    with trio.move_on_after(PORT_RELEASE_TIMEOUT_S):
        while True:
            try:
                return await trio.open_tcp_listeners(port)
            except OSError:
                await trio.sleep(PORT_POLL_INTERVAL_S)
    # With port 0, each address family would get a different port.
    listeners = await trio.open_tcp_listeners(0, host="0.0.0.0")
    with suppress(OSError):  # the host has no IPv6
        listeners += await trio.open_tcp_listeners(listeners[0].socket.getsockname()[1], host="::")
    return listeners
