"""Looks up the nodes' SSH destinations, so that the commands printed for a `Step` can be run from this machine."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from swarm.commands.common.context import Context
from swarm.model.reports.conditions import Step
from swarm.model.ssh import Destination
from swarm.model.store.node_names import build_node_names
from swarm.ports.storage import ssh_records, user_logins
from swarm.ports.storage.default_paths import CONTEXT_SCHEME, LOCAL_CONTEXT
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import ListNodes
from swarm.wire.messages.node import GetNodeStatus

LOOKUP_TIMEOUT_S = 5.0


def find_servers(context: Context, steps: Iterable[Step]) -> dict[str, Destination | None]:
    """Return the result of `load_servers`, or an empty mapping if none of the steps runs on a node.

    This needs no leader, and ignores failed requests. A node that is not in the result is reached by its name.
    """
    return load_servers(context) if any(step.on for step in steps) else {}


def load_servers(context: Context) -> dict[str, Destination | None]:
    """Return the known SSH destinations by node name, for `format_step_command`. The value is None for this machine."""
    servers: dict[str, Destination | None] = {}
    with suppress(SwarmError):
        status = context.ask_or_raise(GetNodeStatus(), LOOKUP_TIMEOUT_S)
        is_login = context.socket.startswith(CONTEXT_SCHEME)
        if not is_login:
            servers[status.hostname] = None
        nodes = [it.node for it in context.ask_or_raise(ListNodes(stale=True), LOOKUP_TIMEOUT_S)]
        names = build_node_names(nodes)
        name = user_logins.load_login(context.socket.removeprefix(CONTEXT_SCHEME)).name if is_login else LOCAL_CONTEXT
        recorded = ssh_records.load_record(name, status.cluster_id).nodes
        # Use the address if SSH cannot use the node's name: several nodes share the hostname, or it is `localhost`.
        unnamed = (
            it for it in nodes if names[it.id] != it.description.hostname or names[it.id].startswith("localhost")
        )
        servers = {names[it.id]: Destination(it.status.address, "root") for it in unnamed if it.status.address}
        servers |= {names[id]: recorded[id] for id in names if id in recorded}
        if not is_login:
            servers[names.get(status.node_id, status.hostname)] = None
    return servers
