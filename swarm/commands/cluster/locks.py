"""`swarm unlock` and `swarm unlock-key`: the key that locked managers need after a restart."""

from __future__ import annotations

import sys
from getpass import getpass
from typing import TYPE_CHECKING

from swarm.commands.common import output
from swarm.commands.common.context import ASK_TIMEOUT_S, fail, is_unreachable, read_secret, stop, usage
from swarm.ports.clock import monotonic_seconds, pause
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.locks import GetUnlockKey, UnlockNode
from swarm.wire.messages.node import GetNodeStatus

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.wire.messages.locks import UnlockKeyView

READY = "ready"
READY_S = 15.0
"""Seconds that `swarm unlock` waits for the manager. Without a majority it could wait for ever."""
POLL_S = 0.2
KEEP_THE_KEY = (
    "managers are locked: each waits for the unlock key after a restart. `swarm unlock-key{}` shows the key. Keep it outside "
    "the cluster, since no manager opens without it"
)


def show_key(context: Context, rotate: bool) -> None:
    """Show the unlock key, or replace it first."""
    view = context.ask(GetUnlockKey(rotate=True)) if rotate else _known_key(context)
    if not view.key:
        stop("managers are not locked, so there is no unlock key", hint="swarm cluster update --autolock locks them")
    if rotate:
        output.note(
            "the old key no longer opens managers that run now. One that is off still opens with it: keep it until all "
            "have run again"
        )
    context.show(view, [view.key], lambda: output.print_lines(_instructions(view.key)))


def _known_key(context: Context) -> UnlockKeyView:
    """The present key; without a leader, the one that this manager knows."""
    try:
        return context.ask_quietly(GetUnlockKey(), ASK_TIMEOUT_S)
    except SwarmError as error:
        if not is_unreachable(error):
            fail(error)
    view = context.ask(GetUnlockKey(stale=True))
    if view.key:
        output.note(
            "no leader is known, so this is the key that this manager knows. Do not stop it before you have noted it"
        )
    return view


def _instructions(key: str) -> list[str]:
    return [
        "A manager that restarts waits for this key. Give it there with swarm unlock:",
        "",
        f"    {key}",
        "",
        "Keep it outside the cluster, such as in a password manager.",
    ]


def unlock(context: Context, source: str | None) -> None:
    """Open this machine's manager with the key that was typed or read."""
    if source is not None and source != "-" and not source.startswith("@"):
        usage("a key in the command would stay in the shell's history: type swarm unlock alone, or give - or @FILE")
    if source is None and sys.stdin.isatty():
        key = getpass("Unlock key: ")
    else:
        key = read_secret(source or "-", "", "swarm unlock") or ""
    context.ask(UnlockNode(key))
    output.note("this manager is unlocked, and starts")
    state = _state_when_started(context)
    if state != READY:
        output.note(f"it is not ready yet: {state}")
        output.note("hint: if too few managers run, unlock the others too; swarm status shows when this one is ready")


def _state_when_started(context: Context) -> str:
    """The manager's state as soon as it is ready, or after `READY_S`."""
    state, end = "its daemon does not answer, and its log says why", monotonic_seconds() + READY_S
    while monotonic_seconds() < end:
        try:
            status = context.ask_quietly(GetNodeStatus(), POLL_S * 10)
        except SwarmError:  # its socket is opened anew
            pass
        else:
            state = state if status.is_locked else status.state
            if state == READY:
                break
        pause(POLL_S)
    return state
