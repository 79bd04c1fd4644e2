"""`swarm top`: follows the cluster, the keys, and the size of the terminal, and draws when one of them has changed."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

import trio

from swarm.commands.common.context import Context, ExitCode, stop
from swarm.commands.common.output import plain
from swarm.commands.top.columns import List
from swarm.commands.top.screen import Screen, Wish
from swarm.commands.top.terminal import Terminal
from swarm.commands.ui.daemon import Daemon
from swarm.commands.ui.rows import grouped
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import ExplainService, FollowLogs, GetCluster
from swarm.wire.messages.overview import WatchCluster

DRAW_S = 0.1
"""Seconds between two drawings at least."""
TICK_S = 1.0
"""Ages grow without any news."""
RETRY_S = 1.0
ASK_TIMEOUT_S = 20.0
TAIL = 200


def top(context: Context) -> None:
    """Show the cluster until `q` or Ctrl-C."""
    if not (sys.stdin.isatty() and sys.stdout.isatty()) or os.environ.get("TERM", "dumb") == "dumb":
        hint = "for scripts, there are swarm svc ls, task ls and node ls with --format json; swarm ui shows it in a browser"
        stop("swarm top needs a terminal", ExitCode.USAGE, hint)
    context.ask(GetCluster())  # refuses on a worker, before the screen is taken
    terminal = Terminal()
    with terminal.whole():
        try:
            trio.run(_Program(context.socket, terminal).run)
        except* KeyboardInterrupt:
            pass


class _Program:
    def __init__(self, socket: str, terminal: Terminal) -> None:
        self._socket = socket
        self._terminal = terminal
        self._screen = Screen(has_colour=not os.environ.get("NO_COLOR"))
        self._news = trio.Event()
        self._fetching = trio.CancelScope()

    async def run(self) -> None:
        """Run until the user quits."""
        async with trio.open_nursery() as nursery:
            daemon = Daemon(self._socket, nursery)
            nursery.start_soon(self._follow, daemon)
            nursery.start_soon(self._draw)
            nursery.start_soon(self._obey_signals, nursery.cancel_scope)
            await self._obey_keys(daemon, nursery)
            nursery.cancel_scope.cancel()

    async def _follow(self, daemon: Daemon) -> None:
        while True:
            try:
                link = await daemon.link()
                async with link.stream(WatchCluster()) as inlet:
                    async for item in inlet:
                        self._screen.picture.take(item)
                        self._screen.status = "live"
                        self._news.set()
                self._screen.status = "reconnecting"
            except SwarmError as error:
                self._screen.status = f"reconnecting: {error.text}"
            self._news.set()
            await trio.sleep(RETRY_S)

    async def _draw(self) -> None:
        while True:
            if self._screen.picture.is_whole or not self._screen.picture.tasks:
                self._terminal.show(self._screen.draw(*self._terminal.size))
            self._news = trio.Event()
            await trio.sleep(DRAW_S)
            with trio.move_on_after(TICK_S - DRAW_S) as waiting:
                await self._news.wait()
            if waiting.cancelled_caught:
                self._screen.picture.now += TICK_S

    async def _obey_signals(self, scope: trio.CancelScope) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGHUP, signal.SIGTSTP, signal.SIGWINCH) as signals:
            async for number in signals:
                if number == signal.SIGTSTP:  # Ctrl-Z
                    self._terminal.leave()
                    os.kill(os.getpid(), signal.SIGSTOP)
                    self._terminal.enter()
                elif number != signal.SIGWINCH:
                    scope.cancel()
                self._news.set()

    async def _obey_keys(self, daemon: Daemon, nursery: trio.Nursery) -> None:
        while True:
            try:
                keys = await self._terminal.keys()
            except (EOFError, OSError):
                return
            for key in keys:
                wish = self._screen.press(key)
                if wish is Wish.QUIT:
                    return
                if wish is Wish.DETAILS:
                    self._fetching.cancel()
                    self._fetching = trio.CancelScope()
                    nursery.start_soon(self._fetch, daemon, self._screen.row, self._fetching)
            self._news.set()

    async def _fetch(self, daemon: Daemon, row: Any, scope: trio.CancelScope) -> None:
        """Fill the details of a row, which the user may leave at any time."""
        with scope:
            lines: list[str] = []
            async with aclosing(self._details(daemon, row)) as found:
                async for line in found:
                    if self._screen.details is None:
                        return
                    lines.append(line)
                    self._screen.details = tuple(lines)
                    self._news.set()

    async def _details(self, daemon: Daemon, row: Any) -> AsyncGenerator[str, None]:
        kind = self._screen.listed
        yield f"{row.name}: {row.state}"
        for name in ("update", "note", "why", "runs", "ports", "address", "by", "id"):
            if getattr(row, name, ""):
                yield f"{name}: {getattr(row, name)}"
        yield ""
        try:
            link = await daemon.link()
            if kind is List.SERVICES:
                why = await link.ask(ExplainService(row.id), timeout_s=ASK_TIMEOUT_S)
                for line in _reasons(grouped(why)):
                    yield line
            elif kind is List.TASKS:
                async with link.stream(FollowLogs(row.id, tail=TAIL)) as inlet:
                    async for item in inlet:
                        yield item.note if item.line is None else plain(item.line.data.decode(errors="replace"))
        except SwarmError as error:
            yield error.text


def _reasons(why: dict[str, Any]) -> list[str]:
    lines = list(why["notes"])
    for group in why["groups"]:
        more = f" and {group['more']} more" if group["more"] else ""
        lines.append(f"{', '.join(group['names'])}{more}: {group['text']}")
        lines += [f"  {text}" for text in group["nodes"]]
        lines += [f"  to place it: {group['advice']}"] if group["advice"] else []
    return lines
