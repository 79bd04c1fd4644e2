"""Asks the nodes what their hosts have."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from swarm.actors.context import ManagerContext
from swarm.actors.node_calls import ask_nodes
from swarm.model.ids import NodeId
from swarm.model.reports.host_checks import PathFacts
from swarm.wire.messages.host_checks import CheckPaths

REPLY_TIMEOUT_S = 5.0
"""Seconds for which the leader waits for all nodes. Nothing is known about a node that takes longer."""


async def fetch_path_facts(manager: ManagerContext, paths: Mapping[NodeId, Sequence[str]]) -> dict[NodeId, PathFacts]:
    """Ask each node for its paths, and return the replies of the nodes that responded."""
    facts: dict[NodeId, PathFacts] = {}
    requests = {id: CheckPaths(tuple(wanted)) for id, wanted in paths.items() if wanted}
    await ask_nodes(manager, requests, facts.__setitem__, timeout_s=REPLY_TIMEOUT_S, total_timeout_s=REPLY_TIMEOUT_S)
    return facts
