"""Asks the nodes which output of removed tasks they have kept.

The store does not record where a deleted task ran, so every node is asked. Each answers from memory, and only those that
have something get a log stream.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

import trio

from swarm.actors.node_calls import CONCURRENT_NODES_MAX, NodeLinks, ask_node
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.logs import KeptLogFilter, KeptLogList
from swarm.model.objects import Node
from swarm.model.states import NodeState
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.node import ListKeptLogs

NODE_TIMEOUT_S = 3.0
TOTAL_TIMEOUT_S = 15.0
BRIEF_TIMEOUT_S = 0.5
"""The total timeout in seconds if only the last lines are requested. A hung node must not delay such a request."""


async def list_kept_logs(
    links: NodeLinks, nodes: Collection[Node], wanted: KeptLogFilter, *, is_brief: bool
) -> dict[NodeId, KeptLogList | None]:
    """Return the reply of each node whose version supports kept output. It is None if the node is not ready or does not
    reply.
    """
    keepers = [node for node in nodes if node.description.version >= Feature.KEPT_LOGS]
    replies: dict[NodeId, KeptLogList | None] = {node.id: None for node in keepers}
    pending = (node.id for node in keepers if node.status.state is NodeState.READY)

    async def ask_next_nodes() -> None:
        for id in pending:
            with suppress(SwarmError):
                reply = await ask_node(links, id, ListKeptLogs(wanted), timeout_s=NODE_TIMEOUT_S)
                replies[id] = reply

    with trio.move_on_after(BRIEF_TIMEOUT_S if is_brief else TOTAL_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for _ in range(min(len(keepers), CONCURRENT_NODES_MAX)):
                nursery.start_soon(ask_next_nodes)
    return replies
