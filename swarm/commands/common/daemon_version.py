"""Detects a local daemon that still runs the previous version after an upgrade.

The command makes the comparison, because daemons of version 0.1.0 do not check which version is installed.
"""

from __future__ import annotations

import swarm
from swarm.commands.common import output
from swarm.commands.common.context import Context
from swarm.model.node_versions import describe_pending_restart, make_version_key
from swarm.ports.storage.default_paths import CONTEXT_SCHEME
from swarm.wire.messages.node import NodeStatusView


def find_pending_restart(context: Context, status: NodeStatusView) -> str:
    """Return a message if the daemon is on this machine and is older than this command, or else an empty string."""
    if context.socket.startswith(CONTEXT_SCHEME):
        return ""
    is_older = make_version_key(status.version) < make_version_key(swarm.__version__)
    return describe_pending_restart(status.version, swarm.__version__) if is_older else ""


def note_pending_restart(context: Context, status: NodeStatusView) -> None:
    """Print a note if the local daemon needs a restart, unless the output is meant for a program."""
    if context.format == "table" and not context.quiet and (text := find_pending_restart(context, status)):
        output.note(f"note: {text}")
