"""Runs typed commands in copies of the daemon: forks, which have in memory what commands load for 0.2 seconds.

`commands/fork_client.py` is the other end. A copy answers with its process ID, runs the command when it is told to, and answers
with the exit code. It is the likeness of the command's process (`ports/system/likeness.py`). If it cannot be, or would run other
code than is installed, it ends without a word, and the command's own process does the work.

A thread of the daemon may hold a lock of the C library while it forks. glibc releases those of memory, files and names in the
copy, Python its own, and a copy uses nothing else that a thread of the daemon does.
"""

from __future__ import annotations

import array
import logging
import os
import socket
import struct
import sys
import threading
import traceback
import warnings
from collections.abc import Callable, Mapping, Sequence

import trio
from attrs import field, frozen

from swarm.ports.clock import wall_seconds
from swarm.ports.network.net import DialError
from swarm.ports.system.likeness import STANDARD, show_as, take_after, why_unlike
from swarm.ports.system.newer_calls import pidfd_open
from swarm.ports.system.processes import reap
from swarm.wire.local import LastingListener, listen_local

REQUEST_BYTES_MAX = 4 * 1024 * 1024
"""Twice what Linux takes as arguments and environment by default."""
RECEIVE_BYTES = 256 * 1024
RECEIVE_S = 5.0
RETRY_S = 1.0
LENGTH_BYTES = 4
PAGES_MAX = 256 * 1024 * 1024 // os.sysconf("SC_PAGE_SIZE")
"""Resident pages of a daemon that still makes copies. While a copy waits, what the daemon changes is in memory twice; forking
takes 1 ms for each 30 MB."""
STARTED = wall_seconds()

log = logging.getLogger(__name__)


@frozen
class Request:
    """What a command's process sends."""

    identity: str
    streams: Sequence[tuple[str, str]]
    """Encoding and error handler of each standard stream."""
    arguments: Sequence[str] = field(repr=False)  # like the environment, they may hold secrets
    environment: Mapping[bytes, bytes] = field(repr=False)

    @classmethod
    def read(cls, body: bytes) -> Request:
        """What `_request` in `commands/fork_client.py` writes. Raises `ValueError` for anything else."""
        identity, *rest = body.split(b"\0")
        streams = [tuple(os.fsdecode(each).split(" ")) for each in rest[: len(STANDARD)]]
        count, *rest = rest[len(STANDARD) :]
        arguments, environment = rest[: int(count)], rest[int(count) :]
        return cls(
            os.fsdecode(identity),
            [(encoding, errors) for encoding, errors in streams],
            [os.fsdecode(each) for each in arguments],
            {name: value for name, _, value in (each.partition(b"=") for each in environment)},
        )


async def serve_copies(path: str, identity: str, run: Callable[[], None]) -> None:
    """Give commands copies at the unix socket `path` until cancelled. A copy calls `run` with the command in `sys.argv`.

    `identity` is what a command's process must have in common with this one.
    """
    try:
        async with listen_local(path) as listener, trio.open_nursery() as nursery:
            await _accept(listener, nursery, identity, run)
    except DialError as error:
        log.warning("commands take longer: %s", error)


async def _accept(listener: LastingListener, nursery: trio.Nursery, identity: str, run: Callable[[], None]) -> None:
    while True:
        try:
            stream = await listener.accept()
        except OSError:  # no room for another descriptor
            await trio.sleep(RETRY_S)
            continue
        nursery.start_soon(_serve, stream.socket, identity, run)


async def _serve(connection: trio.socket.SocketType, identity: str, run: Callable[[], None]) -> None:
    copy = 0
    descriptors = array.array("i")
    try:
        with connection, trio.move_on_after(RECEIVE_S):
            request = Request.read(await _receive(connection, descriptors))
            if request.identity == identity and len(descriptors) == len(STANDARD) and _resident_pages() <= PAGES_MAX:
                copy = _fork(connection, descriptors, request, run)
    except (OSError, ValueError):  # the client has gone, or is none of ours; or there is no room for a process
        return
    finally:
        for descriptor in descriptors:
            os.close(descriptor)
    if copy:
        await _reap(copy)


async def _receive(connection: trio.socket.SocketType, descriptors: array.array[int]) -> bytes:
    """The request's body. The descriptors that come with it are added to `descriptors`."""
    room = socket.CMSG_SPACE(len(STANDARD) * descriptors.itemsize)
    data, attached, _, _ = await connection.recvmsg(RECEIVE_BYTES, room, socket.MSG_CMSG_CLOEXEC)
    for level, kind, content in attached:
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
            descriptors.frombytes(content)
    size = int.from_bytes(data[:LENGTH_BYTES], "big")
    if size > REQUEST_BYTES_MAX:
        raise ValueError("too large")
    body = bytearray(data[LENGTH_BYTES:])
    while len(body) < size:
        more = await connection.recv(min(size - len(body), RECEIVE_BYTES))
        if not more:
            raise ValueError("the client has gone")
        body += more
    return bytes(body)


def _fork(
    connection: trio.socket.SocketType, descriptors: Sequence[int], request: Request, run: Callable[[], None]
) -> int:
    """The process ID of a copy at work."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    client = struct.unpack("3i", credentials)[0]
    sources = _sources()
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of threads: see the head of this file
        copy = os.fork()
    if copy:
        return copy
    code = 1
    try:
        if not why_unlike(client) and all(os.stat(file).st_mtime < STARTED for file in sources.split("\0")):
            streams = [(number, *how) for number, how in zip(descriptors, request.streams, strict=True)]
            take_after(client, streams, request.environment, connection.fileno())
            code = _work(connection.fileno(), request.arguments, run)
    finally:  # whatever happened: nothing of the daemon that is below on the stack may go on here
        os._exit(code)


async def _reap(copy: int) -> None:
    descriptor = pidfd_open(copy)
    try:
        await trio.lowlevel.wait_readable(descriptor)
        reap(copy)
    finally:
        os.close(descriptor)


def _resident_pages() -> int:
    with open("/proc/self/statm", "rb") as file:
        return int(file.read().split()[1])


def _sources() -> str:
    """The files of the code that is loaded, as one text: a copy that read it from each module would copy the modules' memory."""
    files = (getattr(module, "__file__", None) for name, module in sys.modules.items() if name.startswith("swarm."))
    return "\0".join(filter(None, files))


# --- in the copy -----------------------------------------------------------------------------------------------------
def _work(connection: int, arguments: Sequence[str], run: Callable[[], None]) -> int:
    """Run the command once its process says so. Returns the exit code, which that process has been told."""
    os.set_blocking(connection, True)
    os.write(connection, b"%d" % os.getpid())
    if not os.read(connection, 1):
        return 1
    threading.Thread(target=_end_with, args=(connection,), daemon=True).start()
    show_as(" ".join(("swarm", *arguments[:1])))  # without the rest, which may hold secrets
    sys.argv = ["swarm", *arguments]
    code = _code_of(run)
    os.write(connection, b"%d" % code)
    return code


def _end_with(connection: int) -> None:
    """End when the command's process has ended: somebody killed it."""
    os.read(connection, 1)
    os._exit(1)


def _code_of(run: Callable[[], None]) -> int:
    """The exit code with which the interpreter would end."""
    try:
        run()
        code: object = 0
    except SystemExit as exit:
        code = exit.code
    except BaseException:
        traceback.print_exc()
        code = 1
    if code is not None and not isinstance(code, int):
        sys.stderr.write(f"{code}\n")
        code = 1
    sys.stderr.flush()
    return int(code or 0) & 0xFF
