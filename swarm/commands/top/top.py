"""Runs the main loop of `swarm top`, which redraws when the cluster changes, a key is pressed or the terminal is resized."""

from __future__ import annotations

import math
import os
import signal
import sys
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

import trio

from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.output import sanitize
from swarm.commands.common.steps import load_servers
from swarm.commands.top.columns import TopList
from swarm.commands.top.screen import LIVE_STATUS, KeyAction, Screen
from swarm.commands.top.state import TopState
from swarm.commands.top.terminal import Terminal
from swarm.commands.ui.daemon import DaemonConnection
from swarm.commands.ui.incident_rows import Servers
from swarm.commands.ui.live_rows import LiveRows
from swarm.commands.ui.rows import group_explanations
from swarm.model.error_causes import describe_interruption
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import ExplainService, FollowLogs, GetCluster
from swarm.wire.messages.overview import SILENCE_TIMEOUT_S, WatchCluster

REDRAW_INTERVAL_S_MIN = 0.1
"""The minimum number of seconds between redraws."""
IDLE_REDRAW_INTERVAL_S = 1.0
"""Seconds between redraws when nothing changes, so that the displayed ages keep advancing."""
RETRY_DELAY_S = 1.0
DAEMON_REQUEST_TIMEOUT_S = 20.0
LOG_TAIL_LINES = 200


def run_top(context: Context) -> None:
    """Show the cluster until `q` or Ctrl-C."""
    if not (sys.stdin.isatty() and sys.stdout.isatty()) or os.environ.get("TERM", "dumb") == "dumb":
        hint = (
            "in scripts, use `swarm svc ls`, `swarm task ls` and `swarm node ls` with --format json; run "
            "`swarm ui` to view the cluster in a browser"
        )
        exit_with_error("swarm top needs a terminal", ExitCode.USAGE, hint)
    context.ask(GetCluster())  # Fail on a worker before entering full-screen mode.
    terminal, servers = Terminal(), load_servers(context)
    with terminal.use_full_screen():
        try:
            trio.run(_TopApp(context.socket, terminal, servers).run)
        except* KeyboardInterrupt:
            pass


class _TopApp:
    def __init__(self, socket: str, terminal: Terminal, servers: Servers) -> None:
        self._socket = socket
        self._terminal = terminal
        self._screen = Screen(TopState(rows=LiveRows(servers)), has_colour=not os.environ.get("NO_COLOR"))
        self._changed = trio.Event()
        self._fetching = trio.CancelScope()
        self._silent_at = math.inf
        """The deadline for the leader's next update or heartbeat. After it, the connection is treated as lost."""

    async def run(self) -> None:
        """Run until the user quits."""
        async with trio.open_nursery() as nursery:
            daemon = DaemonConnection(self._socket, nursery)
            nursery.start_soon(self._follow_cluster, daemon)
            nursery.start_soon(self._redraw_periodically)
            nursery.start_soon(self._handle_signals, nursery.cancel_scope)
            await self._handle_keys(daemon, nursery)
            nursery.cancel_scope.cancel()

    async def _follow_cluster(self, daemon: DaemonConnection) -> None:
        while True:
            try:
                link = await daemon.get_link()
                async with link.stream(WatchCluster()) as stream:
                    async for item in stream:
                        self._screen.picture.apply_changes(item)
                        self._screen.status = LIVE_STATUS
                        self._silent_at = trio.current_time() + SILENCE_TIMEOUT_S if item.is_extended else math.inf
                        self._changed.set()
                self._screen.status = "reconnecting"
            except SwarmError as error:
                self._screen.status = f"reconnecting: {describe_interruption(error)}"
            self._changed.set()
            await trio.sleep(RETRY_DELAY_S)

    async def _redraw_periodically(self) -> None:
        while True:
            if self._screen.status == LIVE_STATUS and trio.current_time() > self._silent_at:
                self._screen.status = "waiting: the leader has stopped responding"
            if self._screen.status != LIVE_STATUS or self._screen.picture.is_whole or not self._screen.picture.tasks:
                self._terminal.show(self._screen.draw(*self._terminal.size))
            self._changed = trio.Event()
            await trio.sleep(REDRAW_INTERVAL_S_MIN)
            with trio.move_on_after(IDLE_REDRAW_INTERVAL_S - REDRAW_INTERVAL_S_MIN) as waiting:
                await self._changed.wait()
            if waiting.cancelled_caught:
                self._screen.picture.now += IDLE_REDRAW_INTERVAL_S

    async def _handle_signals(self, scope: trio.CancelScope) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGHUP, signal.SIGTSTP, signal.SIGWINCH) as signals:
            async for number in signals:
                if number == signal.SIGTSTP:  # Ctrl-Z
                    self._terminal.leave()
                    os.kill(os.getpid(), signal.SIGSTOP)
                    self._terminal.enter()
                elif number != signal.SIGWINCH:
                    scope.cancel()
                self._changed.set()

    async def _handle_keys(self, daemon: DaemonConnection, nursery: trio.Nursery) -> None:
        while True:
            try:
                keys = await self._terminal.read_keys()
            except (EOFError, OSError):
                return
            for key in keys:
                wish = self._screen.handle_key(key)
                if wish is KeyAction.QUIT:
                    return
                if wish is KeyAction.DETAILS:
                    self._fetching.cancel()
                    self._fetching = trio.CancelScope()
                    nursery.start_soon(self._fetch_details, daemon, self._screen.row, self._fetching)
            self._changed.set()

    async def _fetch_details(self, daemon: DaemonConnection, row: Any, scope: trio.CancelScope) -> None:
        """Stream a row's details to the screen. The user may close them at any time."""
        with scope:
            lines: list[str] = []
            async with aclosing(self._iter_detail_lines(daemon, row)) as details:
                async for line in details:
                    if self._screen.details is None:
                        return
                    lines.append(line)
                    self._screen.details = tuple(lines)
                    self._changed.set()

    async def _iter_detail_lines(self, daemon: DaemonConnection, row: Any) -> AsyncGenerator[str, None]:
        kind = self._screen.listed
        yield f"{row.name}: {row.state}"
        incidents = [it for it in self._screen.picture.incidents if getattr(row, "id", "") in it.rows]
        for incident in incidents:
            for line in (*incident.format_lines(), ""):
                yield line
        for name in ("update", "note", "why", "runs", "ports", "address", "by", "id"):
            if getattr(row, name, "") and not (incidents and name == "note"):
                yield f"{name}: {getattr(row, name)}"
        yield ""
        try:
            link = await daemon.get_link()
            # If a node or a volume is the cause, the scheduler's explanation would only repeat the incident.
            if kind is TopList.SERVICES and not any(it.view in ("nodes", "volumes") for it in incidents):
                explanation = await link.ask(ExplainService(row.id), timeout_s=DAEMON_REQUEST_TIMEOUT_S)
                for line in _format_placement_reasons(group_explanations(explanation)):
                    yield line
            elif kind is TopList.TASKS:
                async with link.stream(FollowLogs(row.id, tail=LOG_TAIL_LINES)) as stream:
                    async for item in stream:
                        yield item.note if item.line is None else sanitize(item.line.data.decode(errors="replace"))
        except SwarmError as error:
            yield error.text


def _format_placement_reasons(explanation: dict[str, Any]) -> list[str]:
    lines = list(explanation["notes"])
    for group in explanation["groups"]:
        more = f" and {group['more']} more" if group["more"] else ""
        lines.append(f"{', '.join(group['names'])}{more}: {group['text']}")
        lines += [f"  {text}" for text in group["nodes"]]
        lines += [f"  to place it: {group['advice']}"] if group["advice"] else []
    return lines
