"""Asks systemd whether the machine is shutting down."""

from __future__ import annotations

from contextlib import suppress

import trio

from swarm.ports.network.tools import LinkError, run_tool

QUERY_TIMEOUT_S = 20.0
"""Seconds to wait for systemd's answer. A small server is busy while all of its units stop at once."""


async def is_machine_stopping() -> bool:
    """Return True if the machine is being rebooted or powered off. Without systemd, the result is always False."""
    with trio.move_on_after(QUERY_TIMEOUT_S), suppress(LinkError):
        return (await run_tool("systemctl", "is-system-running", may_fail=True)).strip() == b"stopping"
    return False
