"""Implements `swarm unlock` and `swarm unlock-key`, which handle the key that locked managers need after a restart."""

from __future__ import annotations

import sys
from contextlib import suppress
from getpass import getpass
from typing import TYPE_CHECKING

from swarm.commands.common import output
from swarm.commands.common.context import (
    DAEMON_REQUEST_TIMEOUT_S,
    exit_with_error,
    exit_with_usage_error,
    fail,
    is_unreachable,
    read_secret,
)
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, poll_locally, try_wait_for
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.locks import GetUnlockKey, UnlockNode
from swarm.wire.messages.node import GetNodeStatus

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.wire.messages.locks import UnlockKeyView

READY_STATE = "ready"
READY_TIMEOUT_S = 15.0
"""Seconds that `swarm unlock` waits for the manager to become ready. A manager without a quorum may never become ready."""
POLL_INTERVAL_S = 0.2
AUTOLOCK_NOTICE = (
    "managers are locked: each one needs the unlock key after a restart. `swarm unlock-key{}` shows the key. "
    "Store it outside the cluster, because no manager can be unlocked without it"
)


def show_unlock_key(context: Context, rotate: bool) -> None:
    """Show the unlock key, rotating it first if `rotate` is set."""
    view = context.ask(GetUnlockKey(rotate=True)) if rotate else _fetch_unlock_key(context)
    if not view.key:
        exit_with_error(
            "managers are not locked, so there is no unlock key",
            hint="run `swarm cluster update --autolock` to lock the managers",
        )
    if rotate:
        output.note(
            "running managers now use the new key, but stopped managers still need the old one: keep the old key "
            "until every stopped manager has been started again"
        )
    context.show(view, [view.key], lambda: output.print_lines(_format_unlock_instructions(view.key)))


def _fetch_unlock_key(context: Context) -> UnlockKeyView:
    """Return the current unlock key, or this manager's last known key if there is no leader."""
    try:
        return context.ask_or_raise(GetUnlockKey(), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if not is_unreachable(error):
            fail(error)
    view = context.ask(GetUnlockKey(stale=True))
    if view.key:
        output.note(
            "no leader is reachable; showing the last key known to this manager. Save the key before you "
            "stop the manager"
        )
    return view


def _format_unlock_instructions(key: str) -> list[str]:
    return [
        "To unlock a manager after it restarts, run `swarm unlock` there and provide this key:",
        "",
        f"    {key}",
        "",
        "Store the key outside the cluster, for example in a password manager.",
    ]


def unlock(context: Context, source: str | None) -> None:
    """Unlock the local manager with a key from the prompt, standard input or a file."""
    if source is not None and source != "-" and not source.startswith("@"):
        exit_with_usage_error(
            "a key on the command line would be saved in the shell's history: run `swarm unlock` without arguments, "
            "or pass - or @FILE"
        )
    if source is None and sys.stdin.isatty():
        context.require_daemon()
        key = getpass("Unlock key: ")
    else:
        key = read_secret(source or "-", "", "swarm unlock") or ""
    context.ask(UnlockNode(key))
    output.note("this manager is unlocked and is starting")
    state = _wait_until_ready(context)
    if state != READY_STATE:
        output.note(f"the manager is not ready yet: {state}")
        output.note(
            "hint: if too few managers are running, unlock the others too; run `swarm status` to check whether "
            "this manager is ready"
        )


def _wait_until_ready(context: Context) -> str:
    """Wait up to `READY_TIMEOUT_S` for the manager to become ready, and return its last state."""
    state = "the daemon is not responding; see the daemon's log"

    def check() -> Status:
        nonlocal state
        with suppress(SwarmError):  # The daemon reopens its socket after it is unlocked, which is not an outage.
            status = context.ask_or_raise(GetNodeStatus(), POLL_INTERVAL_S * 10)
            state = state if status.is_locked else status.state
        return Done() if state == READY_STATE else Pending()

    wait = WaitOptions(timeout_s=READY_TIMEOUT_S, quiet=context.quiet)
    goal = Goal("the start of this manager", "run `swarm status` to check whether it is ready")
    try_wait_for(poll_locally(check, POLL_INTERVAL_S), lambda status: status, wait, goal)
    return state
