"""Keeps the DNS sockets and the name table of a node alive while its daemon is away, and passes them to the next daemon.

The *holder* is a shell that has inherited the gateways' sockets, a journal in memory, and a listening Unix socket. It
blocks on a link to the daemon. When the daemon closes the link or dies, the shell replaces itself with the interim
resolver (`actors/networks/interim.py`). Queries wait in the sockets meanwhile. The next daemon connects to the Unix socket
and receives the descriptors. Nothing here survives a boot, so a journal always describes containers of this boot.

A daemon that is frozen or starved sends no pings over the link, so the shell's read times out, which also starts the
interim resolver. When that daemon continues, it kills the interim resolver and starts a new holder.

An upgrade combines a daemon of one version with an interim resolver of another. The module's name, its arguments and the
messages below must therefore stay compatible.
"""

from __future__ import annotations

import os
import signal
import socket
import stat
import struct
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import trio

from swarm.classes import frozen
from swarm.ports.network.dns_net import GatewaySockets
from swarm.ports.network.sockets import close_on_error
from swarm.ports.storage import disk
from swarm.ports.system import processes
from swarm.ports.system.processes import ProcessId, SpawnRequest
from swarm.ports.system.syscalls import create_memfd

INTERIM_MODULE = "swarm.actors.networks.interim"
STANDBY_MODULE = "swarm.actors.networks.standby"
HANDOVER_SOCKET = "agent/dns"
"""The path of the Unix socket in the state directory. It is no longer than that of the daemon's socket, so it also fits."""
HANDOVER_SOCKET_MODE = 0o600
STALL_TIMEOUT_S = 3
"""Seconds without a ping after which the interim resolver starts. It then answers within the 5 s that clients wait."""
_TIMER_SLACK_S = 0.05
"""The kernel counts a socket's timeout in ticks, so it can end slightly early."""
_HOLDER_SCRIPT = 'while read -r line; do :; done; exec "$@"'
_REQUEST, _JOURNAL, _GATEWAY, _END, _READY = b"?", b"j", b"g", b".", b"\n"
_RECORD_LENGTH = struct.Struct("!I")


class MemoryJournal:
    """An append-only sequence of records in an anonymous file, which exists as long as a process has it open."""

    def __init__(self, descriptor: int | None = None) -> None:
        """Take ownership of a journal's descriptor, or create an empty journal."""
        self.descriptor = create_memfd("swarm-names") if descriptor is None else descriptor
        self.size_bytes = 0
        """The size of the records that this process has appended."""

    def append(self, record: bytes) -> None:
        """Append a record. Raises `OSError` if the host is out of memory."""
        data = _RECORD_LENGTH.pack(len(record)) + record
        while data:
            written = os.pwrite(self.descriptor, data, self.size_bytes)
            self.size_bytes, data = self.size_bytes + written, data[written:]

    def iter_records(self) -> Iterator[bytes]:
        """Yield the records, except a last one whose writer was killed before it had finished."""
        data, start = os.pread(self.descriptor, os.fstat(self.descriptor).st_size, 0), _RECORD_LENGTH.size
        while start <= len(data):
            end = start + _RECORD_LENGTH.unpack_from(data, start - _RECORD_LENGTH.size)[0]
            if end > len(data):
                return
            yield data[start:end]
            start = end + _RECORD_LENGTH.size

    def close(self) -> None:
        os.close(self.descriptor)


@frozen
class ResolverResources:
    """What one resolver passes to the next."""

    journal: MemoryJournal
    gateways: Sequence[GatewaySockets]


# --- in the daemon ----------------------------------------------------------------------------------------------------
class SocketHolder:
    """A handle to a holder process."""

    def __init__(self, state_dir: Path, resources: ResolverResources) -> None:
        """Start a holder, and let the state directory's socket lead to it. Raises `OSError`."""
        self._link, child_link = socket.socketpair()
        with close_on_error(self._link), child_link, _listen(state_dir / HANDOVER_SOCKET) as listener:
            self._pinged_at = time.monotonic()
            child_link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", STALL_TIMEOUT_S, 0))
            passed = [listener.fileno(), resources.journal.descriptor]
            passed += [number for gateway in resources.gateways for number in gateway.descriptors]
            # Each descriptor gets a new number, because older C libraries would otherwise close it at the exec.
            numbers = dict(enumerate(passed, start=max(passed) + 1))
            # -P: no imports from the working directory
            interim = (sys.executable, "-P", *_list_arguments(INTERIM_MODULE, state_dir), *map(str, numbers))
            # Whoever reads a pipe or owns a terminal expects it to be released when the daemon exits.
            mode = os.fstat(2).st_mode
            with open(os.devnull, "wb") as null:
                errors = 2 if stat.S_ISREG(mode) or stat.S_ISSOCK(mode) else null.fileno()
                fds = {0: child_link.fileno(), 1: child_link.fileno(), 2: errors} | numbers
                command = ("/bin/sh", "-c", _HOLDER_SCRIPT, "swarm-names", *interim)
                self._pid = processes.spawn(SpawnRequest(command, os.environ, fds, is_protected=True))

    @property
    def is_alive(self) -> bool:
        status = processes.stat(self._pid)
        return status is not None and status.is_alive

    @property
    def may_have_timed_out(self) -> bool:
        """Whether the holder may have become the interim resolver, which does not read later records of the journal."""
        return time.monotonic() - self._pinged_at >= STALL_TIMEOUT_S - _TIMER_SLACK_S

    def ping(self) -> bool:
        """Tell the holder that the daemon is answering queries. Return False if it is gone or may have timed out."""
        sent_at = time.monotonic()
        try:
            self._link.send(b"\n", socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
        except OSError:
            return False
        if self.may_have_timed_out:
            return False
        self._pinged_at = sent_at
        return True

    def dismiss(self) -> None:
        """End the holder without starting the interim resolver."""
        with suppress(ProcessLookupError, ChildProcessError):
            os.kill(self._pid, signal.SIGKILL)  # The PID cannot have been reused, because the child is not reaped yet.
            os.waitpid(self._pid, 0)
        self._link.close()

    async def start_interim_resolver(self) -> None:
        """Start the interim resolver, and wait until it answers queries or has failed. Canceling only ends the wait."""
        with trio.socket.from_stdlib_socket(self._link) as link, suppress(OSError):
            link.shutdown(socket.SHUT_WR)
            await link.recv(len(_READY))


def _list_arguments(module: str, state_dir: Path) -> list[str]:
    """Return the arguments by which the node's processes that run this module are recognized."""
    return ["-m", module, str(state_dir.resolve())]


def _listen(path: Path) -> socket.socket:
    path.unlink(missing_ok=True)
    with close_on_error(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)) as listener:
        listener.bind(str(path))
        path.chmod(HANDOVER_SOCKET_MODE)
        listener.listen()
    return listener


def remove_handover_socket(state_dir: Path) -> None:
    with suppress(OSError):
        (state_dir / HANDOVER_SOCKET).unlink()


def connect_to_interim_resolver(state_dir: Path) -> socket.socket | None:
    """Return a non-blocking connection to the node's interim resolver, or None if there is none."""
    try:
        with close_on_error(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)) as connection:
            connection.setblocking(False)
            connection.connect(str(state_dir / HANDOVER_SOCKET))
    except OSError:
        return None
    return connection


async def receive_resources(connection: socket.socket) -> ResolverResources:
    """Ask the interim resolver for its descriptors. It keeps answering until the connection is closed. Raises `OSError`."""
    connection.send(_REQUEST)
    journal, gateways = None, []
    with ExitStack() as on_failure:
        while True:
            await trio.lowlevel.wait_readable(connection)
            kind, descriptors, _, _ = socket.recv_fds(connection, 1, 2)
            for descriptor in descriptors:
                os.set_inheritable(descriptor, False)
            if kind == _JOURNAL and len(descriptors) == 1:
                journal = MemoryJournal(*descriptors)
                on_failure.callback(journal.close)
            elif kind == _GATEWAY and len(descriptors) == 2:
                gateways.append(GatewaySockets.adopt(*descriptors))
                on_failure.callback(gateways[-1].close)
            elif kind == _END and journal is not None:
                on_failure.pop_all()
                return ResolverResources(journal, gateways)
            else:
                raise ConnectionError("its reply is incomplete")


async def stop_interim_resolver(state_dir: Path) -> None:
    """Kill the node's holder and interim resolver, if any, and wait until they have released the sockets."""
    arguments = os.fsencode("\0".join(["", *_list_arguments(INTERIM_MODULE, state_dir), ""]))
    for process in processes.iter_processes():
        if arguments in processes.read_command_line(process.id.pid):
            await _kill_process(process.id)
    remove_handover_socket(state_dir)


async def stop_standby_resolver(state_dir: Path) -> None:
    """Kill the node's standby resolver, unless it is this process or its parent. Its rules expire by themselves."""
    arguments = os.fsencode("\0".join(["-P", *_list_arguments(STANDBY_MODULE, state_dir), ""]))
    for process in processes.iter_processes():
        is_resolver = processes.read_command_line(process.id.pid).partition(b"\0")[2] == arguments
        if is_resolver and process.id.pid not in (os.getpid(), os.getppid()):
            await _kill_process(process.id)


async def _kill_process(process: ProcessId) -> None:
    with suppress(PermissionError):
        processes.signal_process(process, signal.SIGKILL)
        await processes.wait_for_exit(process)


# --- in the standby resolver ------------------------------------------------------------------------------------------
def run_detached(serve: Callable[[Callable[[], None]], None]) -> None:
    """Run `serve` in a child with its own session. In the parent, return once `serve` has called its argument or ended.

    From then on the child has none of the parent's descriptors, so it holds no lock or pipe of whoever ran the command.
    """
    reader, writer = os.pipe()
    if os.fork():
        os.close(writer)
        os.read(reader, 1)
        return
    os.setsid()
    os.dup2(writer, 0)  # `detach` closes it, which the parent sees
    os.closerange(3, max(map(int, os.listdir("/proc/self/fd"))) + 1)

    def detach() -> None:
        with disk.open_descriptor(os.devnull, os.O_RDWR) as null:
            for descriptor in (2, 1, 0):
                os.dup2(null, descriptor)

    serve(detach)


# --- in the interim resolver ------------------------------------------------------------------------------------------
def adopt_descriptors(arguments: Iterable[str]) -> tuple[trio.socket.SocketType, ResolverResources]:
    """Return the listening Unix socket and the resources whose descriptor numbers the holder has passed."""
    listener, journal, *rest = map(int, arguments)
    gateways = [GatewaySockets.adopt(*pair) for pair in zip(rest[::2], rest[1::2], strict=True)]
    resources = ResolverResources(MemoryJournal(journal), gateways)
    return trio.socket.from_stdlib_socket(socket.socket(fileno=listener)), resources


def report_ready() -> None:
    """Tell the daemon, if it is still waiting, that this process answers queries."""
    with suppress(OSError):
        os.write(1, _READY)


async def serve_daemon(connection: trio.socket.SocketType, resources: ResolverResources) -> bool:
    """Send the descriptors if the daemon asks for them, and wait until it disconnects. Return True if it has got them."""

    async def send(kind: bytes, *descriptors: int) -> None:
        rights = struct.pack(f"{len(descriptors)}i", *descriptors)
        await connection.sendmsg([kind], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, rights)] if descriptors else [])

    has_taken_over = False
    with connection, suppress(OSError):
        if await connection.recv(1) == _REQUEST:
            await send(_JOURNAL, resources.journal.descriptor)
            for gateway in resources.gateways:
                await send(_GATEWAY, *gateway.descriptors)
            await send(_END)
            has_taken_over = True
            await connection.recv(1)
    return has_taken_over
