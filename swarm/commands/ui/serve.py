"""Serves the `swarm ui` page on a loopback port until Ctrl-C.

The server runs in the command, not in the daemon. As a result, the page has only its user's access to the daemon's
socket, the link expires when the command exits, and nodes need no open port.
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
from swarm.commands.common.context import Context, ExitCode, exit_with_error, exit_with_usage_error
from swarm.commands.common.steps import load_servers
from swarm.commands.ui.daemon import DaemonConnection
from swarm.commands.ui.incident_rows import Servers
from swarm.commands.ui.site import UiRequestHandler
from swarm.http.server import HttpServer
from swarm.ports.entropy import SystemEntropy
from swarm.ports.system.syscalls import spawn_session
from swarm.wire.messages.control import GetCluster, GetService

LISTEN_HOST = "127.0.0.1"
DEFAULT_PORT = 4284
"""The default port of the web UI. All users get the same port, so that a link to a section of the page also works for
another user who is running `swarm ui`.
"""
ACCESS_KEY_BYTES = 24


def serve(context: Context, port: int, open_browser: bool, service: str = "") -> None:
    """Serve the web UI until Ctrl-C. Print its URL, and open the URL in a browser if possible. If `service` is given,
    the URL points to that service's page.
    """
    if not 0 <= port <= 65_535:
        exit_with_usage_error(f"--port {port} is not a port: choose one from 1 to 65535, or omit it")
    context.ask(GetCluster())  # Fail on a worker before opening anything.
    page_path = f"/services/{quote(context.ask(GetService(service)).service.spec.name, safe='')}" if service else ""
    key = SystemEntropy().bytes(ACCESS_KEY_BYTES).hex()
    try:
        trio.run(_run_ui_server, context.socket, load_servers(context), port, key, page_path, open_browser)
    except* KeyboardInterrupt:
        pass
    except* OSError as errors:
        exit_with_error(
            f"cannot listen on {LISTEN_HOST}:{port}: {errors.exceptions[0]}", ExitCode.FAILED, "choose another --port"
        )


async def _run_ui_server(
    socket: str, servers: Servers, port: int, key: str, page_path: str, open_browser: bool
) -> None:
    (listener,) = await _open_listeners(port)
    async with trio.open_nursery() as nursery:
        link = f"http://{LISTEN_HOST}:{listener.socket.getsockname()[1]}/#key={key}{page_path}"
        handler = UiRequestHandler(DaemonConnection(socket, nursery), key, servers)
        nursery.start_soon(HttpServer(handler.answer).serve, listener)
        output.print_lines([link])
        output.flush_stdout()
        output.note("Anyone who has this link can read the cluster until you stop this command with Ctrl-C.")
        with open_in_browser(link) if open_browser and _can_open_browser() else nullcontext():
            await trio.sleep_forever()


async def _open_listeners(port: int) -> list[trio.SocketListener]:
    """Open the listening sockets on `port`. If no port is given, use the default port, or any free port if the default
    is in use.
    """
    try:
        return await trio.open_tcp_listeners(port or DEFAULT_PORT, host=LISTEN_HOST)
    except OSError:
        if port:
            raise
        return await trio.open_tcp_listeners(0, host=LISTEN_HOST)


def _can_open_browser() -> bool:
    """Return True if a browser can be opened from this session. In an SSH session, the browser would open on the wrong
    host. For the root user, the browser would not start.
    """
    is_here = sys.stdout.isatty() and os.geteuid() != 0 and "SSH_CONNECTION" not in os.environ
    return is_here and bool({"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys())


@contextmanager
def open_in_browser(link: str) -> Iterator[None]:
    """Open the link in a browser. The link is passed through a file that only this user can read, so that its secret
    key does not appear in the process list.
    """
    with tempfile.NamedTemporaryFile("w", prefix="swarm-ui-", suffix=".html") as file:
        file.write(f'<!doctype html><meta http-equiv="refresh" content="0;url={escape(link)}"><title>swarm</title>')
        file.flush()
        opener = shutil.which("xdg-open")
        if opener is not None:  # Otherwise the printed link is enough.
            quiet = [(os.POSIX_SPAWN_OPEN, number, os.devnull, os.O_RDWR, 0) for number in range(3)]
            with suppress(OSError):
                # Use a separate session, so that the browser does not receive the Ctrl-C that stops this command.
                spawn_session((opener, file.name), os.environ, quiet, ())
        yield
