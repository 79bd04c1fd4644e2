"""`swarm ui`: serves the page on a port of this machine's loopback interface, until Ctrl-C.

The command is the server, not the daemon. So the page has only its user's access to the daemon's socket, the link ends with
the command, and nodes need no open port.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from html import escape
from urllib.parse import quote

import trio

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, stop, usage
from swarm.commands.ui.daemon import Daemon
from swarm.commands.ui.site import Site
from swarm.http.server import Server
from swarm.ports.entropy import SystemEntropy
from swarm.ports.system.syscalls import spawn_session
from swarm.wire.messages.control import GetCluster, GetService

HOST = "127.0.0.1"
PORT = 4284
"""The same for everybody, so that a link to a part of the page can be sent to somebody who has it open, too."""
KEY_BYTES = 24


def serve(context: Context, port: int, opens: bool, service: str = "") -> None:
    """Print the link, to the page of a service if one is named, open it in a browser if there is one, and serve until Ctrl-C."""
    if not 0 <= port <= 65_535:
        usage(f"--port {port} is not a port: choose one from 1 to 65535, or leave it out")
    context.ask(GetCluster())  # refuses on a worker, before anything is opened
    place = f"/services/{quote(context.ask(GetService(service)).service.spec.name, safe='')}" if service else ""
    key = SystemEntropy().bytes(KEY_BYTES).hex()
    try:
        trio.run(_serve, context.socket, port, key, place, opens)
    except* KeyboardInterrupt:
        pass
    except* OSError as errors:
        stop(f"cannot listen on {HOST}:{port}: {errors.exceptions[0]}", ExitCode.FAILED, "choose another --port")


async def _serve(socket: str, port: int, key: str, place: str, opens: bool) -> None:
    (listener,) = await _listeners(port)
    async with trio.open_nursery() as nursery:
        link = f"http://{HOST}:{listener.socket.getsockname()[1]}/#key={key}{place}"
        nursery.start_soon(Server(Site(Daemon(socket, nursery), key).answer).serve, listener)
        output.print_lines([link])
        output.deliver()
        output.note("Anyone who has this link can read the cluster, until you end this command with Ctrl-C.")
        with opened_browser(link) if opens and _has_desktop() else nullcontext():
            await trio.sleep_forever()


async def _listeners(port: int) -> list[trio.SocketListener]:
    """On the usual port unless another one was chosen, or that one is taken."""
    try:
        return await trio.open_tcp_listeners(port or PORT, host=HOST)
    except OSError:
        if port:
            raise
        return await trio.open_tcp_listeners(0, host=HOST)


def _has_desktop() -> bool:
    """Whether a browser can open beside this terminal. Over SSH it would be the other machine's; root's does not start."""
    is_here = sys.stdout.isatty() and os.geteuid() != 0 and "SSH_CONNECTION" not in os.environ
    return is_here and bool({"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys())


@contextmanager
def opened_browser(link: str) -> Iterator[None]:
    """Open the link. It stands in a file that only this user can read, not in the process list."""
    with tempfile.NamedTemporaryFile("w", prefix="swarm-ui-", suffix=".html") as file:
        file.write(f'<!doctype html><meta http-equiv="refresh" content="0;url={escape(link)}"><title>swarm</title>')
        file.flush()
        opener = shutil.which("xdg-open")
        if opener is not None:  # otherwise the printed link is enough
            quiet = [(os.POSIX_SPAWN_OPEN, number, os.devnull, os.O_RDWR, 0) for number in range(3)]
            with suppress(OSError):
                # In a session of its own, it does not get the Ctrl-C that ends this command.
                spawn_session((opener, file.name), os.environ, quiet, ())
        yield
