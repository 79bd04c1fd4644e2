"""Lets the leader's actors wait until the ingress nodes serve a host."""

from __future__ import annotations

import trio

from swarm.actors.context import ManagerContext
from swarm.backoff import Backoff
from swarm.model.objects import Node

POLL_DELAY_S, POLL_DELAY_S_MAX = 0.02, 0.5
"""The initial and maximum delay between two checks, in seconds."""


async def wait_for_proxies(manager: ManagerContext, host: str, timeout_s: float) -> list[Node]:
    """Wait until every reachable ingress node has confirmed the host's current routes and certificate, the current
    ingress settings, and the thumbprint of the ACME account's key.

    Return an empty list on success, or the nodes that are still behind after `timeout_s` seconds. Nodes that report a
    proxy error are not waited for.
    """
    deadline, backoff = trio.current_time() + timeout_s, Backoff(POLL_DELAY_S, POLL_DELAY_S_MAX)
    while True:
        pending = manager.ingress.list_pending_nodes(manager.view(), host)
        if not pending or trio.current_time() >= deadline:
            return pending
        await trio.sleep_until(min(deadline, trio.current_time() + backoff.next_delay_s()))
