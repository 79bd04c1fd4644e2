"""Checks that all actors started by a leader stop when the leader's term ends.

The check runs periodically rather than after turns, because a leftover actor may never have another turn.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import trio

from swarm.testing.sim_node import SimNode

LEADER_SCOPE_CHECK_INTERVAL_S = 0.5
"""Seconds between two checks."""
STALE_LEADER_GRACE_S = 1.0
"""Seconds for which the actors of a former leader may keep running after a new term has started."""


async def watch_leader_scopes(nodes: Mapping[str, SimNode], fail: Callable[[str], None]) -> None:
    """Check the leader scopes of all nodes periodically until canceled."""
    stale: dict[tuple[str, str], float] = {}
    """For each (host, actor), the time when the actor was first seen still running after its Raft term had ended."""
    while True:
        await trio.sleep(LEADER_SCOPE_CHECK_INTERVAL_S)
        for node in nodes.values():
            _check_node_leader_scope(node, stale, fail)


def _check_node_leader_scope(
    node: SimNode, stale_since: dict[tuple[str, str], float], fail: Callable[[str], None]
) -> None:
    raft = node.raft
    if node.watch is None or raft is None:
        return
    for path, term in node.watch.terms.items():
        key = (node.name, path)
        if raft.is_leader and term == raft.term:
            stale_since.pop(key, None)
        elif trio.current_time() - stale_since.setdefault(key, trio.current_time()) > STALE_LEADER_GRACE_S:
            fail(f"{node.name}: leader actor {path} from term {term} is still running in term {raft.term}")
