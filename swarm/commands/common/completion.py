"""Completes names and the values of flags when the user presses TAB.

Names come from the local daemon, which answers from its own state. Any failure completes nothing: a shell has no place
for errors while its user types.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

import click

Complete: TypeAlias = "Callable[[click.Context, str], list[str]]"

ANSWER_S = 1.0
"""Seconds that a completion waits for the daemon."""


def one_of(*values: str) -> Complete:
    """Complete the values of a flag that takes no others."""

    def complete(ctx: click.Context, incomplete: str) -> list[str]:
        return [value for value in values if value.startswith(incomplete)]

    return complete


def _named(what: str = "") -> Complete:
    """Complete names that the daemon knows: by default of what the command's group is about, `secret` or `config`."""

    def complete(ctx: click.Context, incomplete: str) -> list[str]:
        group = "" if ctx.parent is None else ctx.parent.info_name or ""
        known = _known(what or group, ctx.params.get("socket"))
        typed = ctx.params.get("names") or ()
        return [name for name in known if name.startswith(incomplete) and name not in typed]

    return complete


def _known(what: str, socket: str | None) -> tuple[str, ...]:
    """What the daemon knows, from its own state; nothing if it does not answer."""
    from swarm.commands.common.context import socket_path
    from swarm.runtime.errors import SwarmError
    from swarm.wire.client import LocalClient
    from swarm.wire.messages.names import GetNames

    try:
        with LocalClient(socket_path(socket or None)) as client:
            return client.ask(GetNames(what, stale=True), timeout_s=ANSWER_S)
    except SwarmError:
        return ()


services, stacks, nodes, tasks = _named("service"), _named("stack"), _named("node"), _named("task")
networks, secrets, configs, files = _named("network"), _named("secret"), _named("config"), _named()
volumes = _named("volume")


def scaled(ctx: click.Context, incomplete: str) -> list[str]:
    """Complete `NAME=`, for `svc scale`."""
    return [f"{name}=" for name in services(ctx, incomplete)]


_ORDERS, _ACTIONS = one_of("stop-first", "start-first"), ("pause", "continue")
SERVICE_FLAGS: dict[str, Complete] = {
    "image_from": one_of("auto", "registry", "here"),
    "mode": one_of("replicated", "global", "replicated-job", "global-job"),
    "restart_condition": one_of("any", "on-failure", "none"),
    "update_order": _ORDERS,
    "rollback_order": _ORDERS,
    "update_failure_action": one_of(*_ACTIONS, "rollback"),
    "rollback_failure_action": one_of(*_ACTIONS),
    **dict.fromkeys(("secret", "secret_add", "secret_rm"), secrets),
    **dict.fromkeys(("config", "config_add", "config_rm"), configs),
    **dict.fromkeys(("network", "network_add", "network_rm"), networks),
}
"""Completions for the values of a service's flags, by parameter."""
