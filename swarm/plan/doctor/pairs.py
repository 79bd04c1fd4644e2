"""Picks the pairs of nodes between which `swarm doctor` tries the way. Pure.

A try shows both directions, so each pair needs one. Nodes stand in a ring in an order that a seed decides. Each tries
the next ones: up to `WHOLE_MAX` nodes half of the ring, which makes every pair, and otherwise `NEXT` of them. So a node is
tried by as many others as it tries, and a broken one is noticed by all of these. Managers are tried by all nodes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from hashlib import blake2b

from swarm.model.ids import NodeId

WHOLE_MAX = 40
"""Nodes of which every pair is tried: 780 pairs."""
NEXT = 4


def pairs(
    nodes: Collection[NodeId], managers: Collection[NodeId], seed: str, *, whole: bool = False
) -> Mapping[NodeId, Sequence[NodeId]]:
    """The nodes that each one tries. No pair occurs twice, in either direction. `whole` makes all pairs."""
    ring = sorted(nodes, key=lambda id: (blake2b(f"{seed} {id}".encode(), digest_size=8).digest(), id))
    count = len(ring)
    reach = (count - 1) // 2 if whole or count <= WHOLE_MAX else NEXT
    twice = ring * 2
    found = {id: twice[at + 1 : at + 1 + reach] for at, id in enumerate(ring)}
    if reach == (count - 1) // 2:
        if count % 2 == 0:  # those who stand opposite each other
            for at in range(count // 2):
                found[ring[at]].append(ring[at + count // 2])
        return found
    central = [id for id in ring if id in managers]
    for id, others in found.items():
        others += [each for each in central if each != id and each not in others and id not in found[each]]
    return found


def count_all(nodes: int) -> int:
    """The number of pairs that so many nodes have."""
    return nodes * (nodes - 1) // 2
