"""The daemon's side of the process that moves images: starts it, sends orders, and hands back what it says.

The process takes 40 MB, so it sleeps after a minute without work: it ends, and starts again with the next order or when another
node connects. For that the daemon owns the port, and lends it to the process. A sleeping process is not woken to tell what the
engine has, as long as the engine still has all of it.
"""

from __future__ import annotations

import json
import logging
import os
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio
from attrs import define, field

from swarm.ca.credentials import Credentials
from swarm.model.image import kept_name
from swarm.ports.storage import disk
from swarm.ports.system import processes
from swarm.ports.system.processes import Spawn
from swarm.runtime.scope import to_the_end
from swarm.transfer.engine import EngineError, LocalEngine
from swarm.transfer.images.catalog import KEPT_PATTERN

log = logging.getLogger(__name__)

PORT = 4243
"""TCP. Another one if a program has it, as with several nodes on one machine."""
RECORD = "images.json"
"""The file that lists the images, in the folder."""
REMOVED = "removed.json"
"""The file that lists the removed nodes, in the folder. It applies from the daemon's start until a leader sends a new list."""
FREE_S = 3.0
"""For the process of the daemon before to let the port go."""
FREE_POLL_S = 0.1
WAKE_S = 30.0
"""For the process to start on a busy machine."""
PAUSED = "paused.json"
"""The same for containers that it has paused. It has to end that if it was killed meanwhile."""
PROGRAM = "swarm.transfer.process"
DESCRIPTOR = 3
"""The process's end of the socket between the two."""
FULL = 0.85
"""With this share of the disk in use, layers on their way and images that nothing needs are deleted at once."""
LINE_BYTES = 1 << 16
END_WITH_CALLER = ("take-volume", "take-copy")
"""Orders that must not go on when nobody waits for them: they would write to a volume that has another use by then."""
ENDED = {"error": "the process that moves images has ended; its log has the reason", "kind": "later"}


@define(eq=False)
class _Order:
    """An order whose result has not come."""

    say: Callable[[str], object]
    result: dict[str, Any] = ENDED
    done: trio.Event = field(factory=trio.Event)


class TransferProcess:
    """Runs the process while `run` does. Orders may come from any task."""

    def __init__(self, engine_socket: str, folder: Path, port: int = PORT) -> None:
        self._engine_socket = engine_socket
        self._folder = folder
        self._port = port
        self._engine = LocalEngine(engine_socket)
        self._link: trio.SocketStream | None = None
        self._sending = trio.Lock()
        self._number = 0
        self._waiting: dict[int, _Order] = {}
        """By number."""
        self._credentials: dict[str, str] = {}
        self._removed: list[str] | None = None
        """The IDs of the nodes to refuse. None until they are read from the disk or sent by the leader."""
        self._needed: trio.Event | None = None
        """Set to wake the process. None from then on when it takes orders, and before its first start."""
        self._awake = trio.Event()
        self._held: dict[str, Any] = {}
        """What it said last of the engine's images."""

    @property
    def is_asleep(self) -> bool:
        """Whether the process has ended for lack of work, and starts when it is needed."""
        return self._needed is not None

    def has_images(self) -> bool:
        """See `ImageMover`."""
        return any(disk.is_file(f"{self._folder}/{name}") for name in (RECORD, PAUSED))

    async def run(self, credentials: Credentials, cluster_id: str, started: trio.Event) -> None:
        """Start the process and read its answers. Returns when it has ended, but not to sleep, and ends it when cancelled."""
        await self.use(credentials, cluster_id)
        listeners = await listen(self._port)
        try:
            while await self._run(started, listeners):
                log.debug("the process that moves images sleeps")
                await self._sleep(listeners)
        finally:
            self._needed = None
            for listener in listeners:
                listener.socket.close()

    async def _run(self, started: trio.Event, listeners: Sequence[trio.SocketListener]) -> bool:
        """Run the process once. Returns whether it has ended to sleep."""
        ours, theirs = socket.socketpair()
        with theirs:
            command = (sys.executable, "-m", PROGRAM, self._engine_socket, str(self._folder))
            pid = processes.spawn(Spawn(command, os.environ, {2: 2, DESCRIPTOR: theirs.fileno()}))
        socket.send_fds(ours, [b"\n"], [listener.socket.fileno() for listener in listeners])
        async with trio.SocketStream(trio.socket.from_stdlib_socket(ours)) as link:
            begun = processes.stat(pid)
            if begun is not None:
                await processes.ended(begun.id)  # it forks, and the child goes on
            processes.reap(pid)
            self._link = link
            try:
                await self._send_credentials()
                started.set()
                self._needed = None
                self._awake.set()
                return await self._read(link)
            finally:
                self._link, self._awake = None, trio.Event()
                for order in self._waiting.values():
                    order.done.set()
                self._waiting.clear()

    async def _sleep(self, listeners: Sequence[trio.SocketListener]) -> None:
        """Return when an order waits, or another node at the port."""
        needed = self._needed
        assert needed is not None, "it has just ended to sleep"

        async def watch(listener: trio.SocketListener) -> None:
            await trio.lowlevel.wait_readable(listener.socket)
            needed.set()

        async with trio.open_nursery() as nursery:
            for listener in listeners:
                nursery.start_soon(watch, listener)
            await needed.wait()
            nursery.cancel_scope.cancel()

    async def _read(self, link: trio.SocketStream) -> bool:
        """Hand on what it says. Returns whether it may sleep: it has no work, and no order is on its way."""
        rest = b""
        with suppress(trio.BrokenResourceError):
            while data := await link.receive_some(LINE_BYTES):
                *lines, rest = (rest + data).split(b"\n")
                for line in lines:
                    answer = json.loads(line)
                    if "text" in answer:
                        self._waiting[answer["id"]].say(answer["text"])
                    elif "result" in answer:
                        order = self._waiting.pop(answer["id"])
                        order.result = answer["result"]
                        order.done.set()
                    elif "idle" in answer and not self._waiting:
                        self._needed = trio.Event()
                        return True
        return False

    async def use(self, credentials: Credentials, cluster_id: str) -> None:
        """Have it prove this node with another certificate from now on."""
        names = {"certificate": credentials.certificate_pem, "key": credentials.key_pem, "roots": credentials.root_pem}
        order = {name: pem.decode() for name, pem in names.items()}
        self._credentials = {"do": "credentials", "cluster": cluster_id, **order}
        await self._send_credentials()

    async def refuse_nodes(self, node_ids: Sequence[str]) -> None:
        """See `ImageMover`. A sleeping process is not woken: it gets the list before it accepts a connection."""
        if [*node_ids] == self._removed:
            return
        self._removed = [*node_ids]
        try:
            disk.make_directory(str(self._folder))
            disk.replace_bytes(str(self._folder / REMOVED), json.dumps(self._removed).encode())
        except OSError as error:
            log.warning("the list of removed nodes cannot be saved: %s", error)
        await self._send_credentials()

    async def _send_credentials(self) -> None:
        if self._removed is None:
            self._removed = _read_removed_nodes(self._folder / REMOVED)
        await self._send({**self._credentials, "removed": self._removed})

    async def ask(self, do: str, say: Callable[[str], object] = lambda text: None, **order: Any) -> dict[str, Any]:
        """The result of an order. `say` takes the progress in words."""
        if self.is_asleep:
            if do == "held" and await self._is_unchanged():
                return self._held
            await self._wake()
        self._number += 1
        number = self._number
        sent = self._waiting[number] = _Order(say)
        try:
            if not await self._send({"id": number, "do": do, **order}):
                self._waiting.pop(number, None)
                return ENDED
            await sent.done.wait()
        finally:
            if number in self._waiting:
                sent.say = lambda text: None  # its answer may still come
                if do in END_WITH_CALLER:
                    await to_the_end(partial(self._send, {"do": "give-up", "order": number}))
        if do == "held":
            self._held = sent.result
        return sent.result

    async def _wake(self) -> None:
        if self._needed is not None:
            self._needed.set()
            with trio.move_on_after(WAKE_S):
                await self._awake.wait()

    async def _is_unchanged(self) -> bool:
        """Whether the engine has all that it had when the process fell asleep, and its disk is as full."""
        if not self._held or "error" in self._held or is_full(self._held["folder"]) != self._held["is_full"]:
            return False
        names = {kept_name(f"{image['name']}@{image['digest']}") for image in self._held["images"]}
        try:
            return not names or names <= (await self._engine.names(KEPT_PATTERN)).keys()
        except EngineError:
            return True  # its images come back with it

    async def _send(self, order: dict[str, Any]) -> bool:
        link = self._link
        if link is None:
            return False
        async with self._sending:
            try:
                await link.send_all(json.dumps(order).encode() + b"\n")
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                return False
        return True


def _read_removed_nodes(path: Path) -> list[str]:
    """Return the saved IDs of removed nodes. If the file is missing or damaged, the leader's next list replaces it."""
    try:
        return [str(node_id) for node_id in json.loads(disk.read_bytes(str(path)))]
    except (OSError, ValueError, TypeError):
        return []


async def listen(port: int) -> list[trio.SocketListener]:
    """Listen at a port, or at any other if a program keeps it."""
    with trio.move_on_after(FREE_S):
        while True:
            try:
                return await trio.open_tcp_listeners(port)
            except OSError:
                await trio.sleep(FREE_POLL_S)
    return await trio.open_tcp_listeners(0, host="0.0.0.0")


def is_full(folder: str) -> bool:
    """Whether a folder's disk has little room left. False for one that this process may not see."""
    try:
        space = os.statvfs(folder)
    except OSError:
        return False
    return space.f_bavail < (1 - FULL) * space.f_blocks
