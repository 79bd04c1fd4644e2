"""The links that others have opened to this node, and how many there may be."""

from __future__ import annotations

from collections.abc import Collection

from swarm.ca.identity import Peer, PeerRole
from swarm.wire.authorize import describe
from swarm.wire.routing.link import Link

LINKS_MAX = 20_000
"""Most accepted links at once: twice the largest planned cluster."""
NODE_LINKS_MAX = 16
"""Most accepted links of one node at once. A node needs one or two.

One more closes its oldest link, whose other end has most likely gone. So no node can use up the room of all others.
"""
PERSON_LINKS_MAX = 128
"""The same for somebody outside the cluster: each of their commands has one."""
ANONYMOUS_LINKS_MAX = 256
"""Most accepted links at once from peers without a certificate."""


class AcceptedLinks:
    """Finds the link that a further connection of a session belongs to."""

    def __init__(self) -> None:
        self._links: dict[tuple[Peer, str], Link] = {}
        """By (role, node id, cluster) and session, so that no node can join another's session."""
        self._of_peer: dict[str, dict[Link, None]] = {}
        """The links of peers with a certificate, by node id, oldest first."""
        self._anonymous = 0
        """Number of links from peers without a certificate."""

    @property
    def all(self) -> Collection[Link]:
        return self._links.values()

    def find(self, peer: Peer, session: str) -> Link | None:
        """The peer's link with this session."""
        return self._links.get(_key(peer, session))

    def refusal(self, peer: Peer, session: str) -> str:
        """Why there is no room for a connection; empty if there is."""
        if peer.role is PeerRole.ANONYMOUS and self._anonymous >= ANONYMOUS_LINKS_MAX:
            return "too many peers without a certificate at once; try again"
        if len(self._links) >= LINKS_MAX and _key(peer, session) not in self._links:
            return "too many links; try again"
        return ""

    def add(self, link: Link) -> None:
        """Add a link. It may push out the oldest one of its peer."""
        peer = link.peer
        self._links[_key(peer, link.session)] = link
        self._anonymous += peer.role is PeerRole.ANONYMOUS
        if not peer.node_id or peer.role is PeerRole.LOCAL:
            return
        links = self._of_peer.setdefault(peer.node_id, {})
        links[link] = None
        if len(links) > (PERSON_LINKS_MAX if peer.role is PeerRole.PERSON else NODE_LINKS_MAX):
            oldest = next(iter(links))
            del links[oldest]
            oldest.close(f"{describe(peer)} has opened too many links since")

    def remove(self, link: Link) -> None:
        """Forget a link that has ended."""
        peer = link.peer
        if self._links.pop(_key(peer, link.session), None) is None:
            return
        self._anonymous -= peer.role is PeerRole.ANONYMOUS
        links = self._of_peer.get(peer.node_id, {})
        links.pop(link, None)
        if not links:
            self._of_peer.pop(peer.node_id, None)


def _key(peer: Peer, session: str) -> tuple[Peer, str]:
    # The certificate may be renewed between two connections of a session; the node must be the same.
    return Peer(peer.role, peer.node_id, peer.cluster_id), session
