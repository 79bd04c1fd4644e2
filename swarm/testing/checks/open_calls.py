"""Checks that no call is left half open: when a caller cancels, the serving side must stop its work.

Once no messages are in transit on a link, every call that one end is serving must still be awaited by the other end.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from swarm.wire.mux.mux import Mux
from swarm.wire.mux.state import MuxState
from swarm.wire.routing.link import Link


def find_leaked_call(links: Iterable[tuple[str, Link]]) -> str:
    """Describe the calls that one side still serves although the other side canceled them, or return "" if there are none.

    `links` holds (host, link) pairs.
    """
    ends: defaultdict[tuple[str, str], list[tuple[str, Mux]]] = defaultdict(list)
    for host, link in links:
        for lane, connection in link.connections.items():
            if link.is_open:
                ends[link.session, lane].append((host, connection.mux))
    for pair in ends.values():
        for (host, serving), (peer, asking) in zip(pair, reversed(pair), strict=True):
            open_calls = {number for number, call in asking._outgoing.items() if call.state is not MuxState.CANCELLED}
            canceled_calls = serving._incoming.keys() - open_calls
            if canceled_calls and serving is not asking:
                return f"{host} is still serving {len(canceled_calls)} calls that {peer} has canceled"
    return ""
