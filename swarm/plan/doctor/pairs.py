"""Selects the pairs of nodes between which `swarm doctor` probes connectivity. Pure.

A probe tests both directions, so each pair needs only one. The nodes are arranged in a ring, in an order determined by
a seed, and each node probes its successors. With up to `ALL_PAIRS_NODES_MAX` nodes, it probes half of the ring, which
covers every pair; otherwise it probes `PROBED_PEERS_PER_NODE` of them. Each node is thus probed by as many nodes as it probes,
and all of them notice if it is broken. Every node also probes the managers.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from hashlib import blake2b

from swarm.model.ids import NodeId

ALL_PAIRS_NODES_MAX = 40
"""The largest cluster in which every pair of nodes is probed, which makes 780 pairs."""
PROBED_PEERS_PER_NODE = 4


def select_probe_pairs(
    nodes: Collection[NodeId], managers: Collection[NodeId], seed: str, *, all_pairs: bool = False
) -> Mapping[NodeId, Sequence[NodeId]]:
    """Map each node to the peers that it should probe. Each pair of nodes occurs at most once, regardless of direction.

    If `all_pairs` is true, every pair is selected, even in a large cluster.
    """
    ring = sorted(nodes, key=lambda id: (blake2b(f"{seed} {id}".encode(), digest_size=8).digest(), id))
    count = len(ring)
    reach = (count - 1) // 2 if all_pairs or count <= ALL_PAIRS_NODES_MAX else PROBED_PEERS_PER_NODE
    twice = ring * 2
    peers = {id: twice[index + 1 : index + 1 + reach] for index, id in enumerate(ring)}
    if reach == (count - 1) // 2:
        if count % 2 == 0:  # nodes that are opposite each other in the ring
            for index in range(count // 2):
                peers[ring[index]].append(ring[index + count // 2])
        return peers
    central = [id for id in ring if id in managers]
    for id, others in peers.items():
        others += [
            manager for manager in central if manager != id and manager not in others and id not in peers[manager]
        ]
    return peers


def count_all_pairs(node_count: int) -> int:
    """Return the number of distinct pairs among this many nodes."""
    return node_count * (node_count - 1) // 2
