"""Completes object names and flag values when the user presses TAB.

Names come from the local daemon, which replies from its local state. Any failure yields no completions, because a shell
cannot show errors while the user is typing.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TypeAlias

import click

Completer: TypeAlias = "Callable[[click.Context, str], list[str]]"

REPLY_TIMEOUT_S = 1.0
"""Seconds that a completion waits for the daemon."""
TOTAL_TIMEOUT_S = 5.0
"""Seconds that a completion may take, including a login's connection."""
_NAME_PATTERN = re.compile(r"[\w.:/@+-]+")


def complete_choices(*values: str) -> Completer:
    """Return a completer for a flag that accepts only `values`."""

    def complete(ctx: click.Context, incomplete: str) -> list[str]:
        return [value for value in values if value.startswith(incomplete)]

    return complete


def _make_name_completer(kind: str = "") -> Completer:
    """Return a completer for the names of one kind of object. If `kind` is empty, the name of the command group
    (`secret` or `config`) is used as the kind.
    """

    def complete(ctx: click.Context, incomplete: str) -> list[str]:
        group = "" if ctx.parent is None else ctx.parent.info_name or ""
        names = _fetch_names(kind or group, ctx.params.get("socket"))
        # A stack's name comes from a label, and the shell would insert any text into the command line.
        names = tuple(filter(_NAME_PATTERN.fullmatch, names))
        typed = ctx.params.get("names") or ()
        return [name for name in names if name.startswith(incomplete) and name not in typed]

    return complete


def _fetch_names(kind: str, socket: str | None) -> tuple[str, ...]:
    """Return the names of this kind from the daemon's local state, or an empty tuple if it does not reply."""
    from threading import Thread

    # A thread can be abandoned, and `ssh` asks no questions there.
    names: list[str] = []
    thread = Thread(target=lambda: names.extend(_ask_for_names(kind, socket)), name="completion", daemon=True)
    thread.start()
    thread.join(TOTAL_TIMEOUT_S)
    return tuple(names)


def _ask_for_names(kind: str, socket: str | None) -> tuple[str, ...]:
    from swarm.commands.common.context import is_ssh_login, resolve_socket_path
    from swarm.runtime.errors import SwarmError
    from swarm.wire.client import LocalClient
    from swarm.wire.messages.names import GetNames

    try:
        path = resolve_socket_path(socket or None, may_renew=False)
        if is_ssh_login(path):
            from swarm.commands.common.ssh_login import expects_question

            if expects_question(path):  # sshd locks out a client that abandons several logins in a row.
                return ()
        with LocalClient(path) as client:
            return client.ask(GetNames(kind, stale=True), timeout_s=REPLY_TIMEOUT_S)
    except (SwarmError, SystemExit):
        return ()


services, stacks, nodes, tasks = (
    _make_name_completer("service"),
    _make_name_completer("stack"),
    _make_name_completer("node"),
    _make_name_completer("task"),
)
networks, secrets, configs, files = (
    _make_name_completer("network"),
    _make_name_completer("secret"),
    _make_name_completer("config"),
    _make_name_completer(),
)
volumes, backup_targets = _make_name_completer("volume"), _make_name_completer("backup-target")


def complete_scale_argument(ctx: click.Context, incomplete: str) -> list[str]:
    """Complete `NAME=`, for `svc scale`."""
    return [f"{name}=" for name in services(ctx, incomplete)]


_ORDERS, _ACTIONS = complete_choices("stop-first", "start-first"), ("pause", "continue")
SERVICE_FLAG_COMPLETERS: dict[str, Completer] = {
    "image_from": complete_choices("auto", "registry", "here"),
    "mode": complete_choices("replicated", "global", "replicated-job", "global-job"),
    "restart_condition": complete_choices("any", "on-failure", "none"),
    "update_order": _ORDERS,
    "rollback_order": _ORDERS,
    "update_failure_action": complete_choices(*_ACTIONS, "rollback"),
    "rollback_failure_action": complete_choices(*_ACTIONS),
    **dict.fromkeys(("secret", "secret_add", "secret_rm"), secrets),
    **dict.fromkeys(("config", "config_add", "config_rm"), configs),
    **dict.fromkeys(("network", "network_add", "network_rm"), networks),
}
"""The completers for the values of service flags, by parameter name."""
