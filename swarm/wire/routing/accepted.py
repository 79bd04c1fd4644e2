"""Tracks and limits the links that peers have opened to this node."""

from __future__ import annotations

from collections.abc import Collection

from swarm.ca.identity import Peer, PeerRole
from swarm.wire.authorize import describe_peer
from swarm.wire.routing.link import Link

INBOUND_LINKS_MAX = 20_000
"""The maximum number of concurrent inbound links: twice the largest planned cluster size."""
LINKS_PER_NODE_MAX = 16
"""The maximum number of concurrent inbound links from one node. A node normally needs one or two.

When a new link exceeds the limit, that node's oldest link is closed, since it is most likely dead. A single node
therefore cannot use up the link capacity that other nodes need.
"""
LINKS_PER_USER_MAX = 128
"""The maximum number of concurrent inbound links from one user. Each running command uses one."""
ANONYMOUS_LINKS_MAX = 256
"""The maximum number of concurrent inbound links from peers without a certificate."""


class AcceptedLinks:
    """The inbound links of a node. They are indexed by session, so that each additional connection can be added to the
    right link.
    """

    def __init__(self) -> None:
        self._links: dict[tuple[Peer, str], Link] = {}
        """The links, keyed by peer (role, node ID, cluster) and session. The peer is part of the key so that a node
        cannot join another node's session.
        """
        self._links_by_peer: dict[str, dict[Link, None]] = {}
        """The links of peers with a certificate, by node id, oldest first."""
        self._anonymous_count = 0
        """Number of links from peers without a certificate."""

    @property
    def all(self) -> Collection[Link]:
        return self._links.values()

    def find(self, peer: Peer, session: str) -> Link | None:
        """Return the peer's link with this session, or None."""
        return self._links.get(_make_session_key(peer, session))

    def check_capacity(self, peer: Peer, session: str) -> str:
        """Return the reason a new connection would exceed a limit, or an empty string if it can be accepted."""
        if peer.role is PeerRole.ANONYMOUS and self._anonymous_count >= ANONYMOUS_LINKS_MAX:
            return "too many peers without a certificate are connected; try again"
        if len(self._links) >= INBOUND_LINKS_MAX and _make_session_key(peer, session) not in self._links:
            return "this node has too many inbound connections; try again"
        return ""

    def add(self, link: Link) -> None:
        """Add a link. If its peer is over the limit, close the peer's oldest link."""
        peer = link.peer
        self._links[_make_session_key(peer, link.session)] = link
        self._anonymous_count += peer.role is PeerRole.ANONYMOUS
        if not peer.node_id or peer.role is PeerRole.LOCAL:
            return
        links = self._links_by_peer.setdefault(peer.node_id, {})
        links[link] = None
        if len(links) > (LINKS_PER_USER_MAX if peer.role is PeerRole.PERSON else LINKS_PER_NODE_MAX):
            oldest = next(iter(links))
            del links[oldest]
            oldest.close(f"{describe_peer(peer)} has too many links open, so its oldest link was closed")

    def remove(self, link: Link) -> None:
        """Remove a link that has closed."""
        peer = link.peer
        if self._links.pop(_make_session_key(peer, link.session), None) is None:
            return
        self._anonymous_count -= peer.role is PeerRole.ANONYMOUS
        links = self._links_by_peer.get(peer.node_id, {})
        links.pop(link, None)
        if not links:
            self._links_by_peer.pop(peer.node_id, None)


def _make_session_key(peer: Peer, session: str) -> tuple[Peer, str]:
    # The certificate may be renewed between two connections of a session, so only the peer's identity is compared.
    # The credential is part of it, so that an access token cannot join the session of the same user's login.
    return Peer(peer.role, peer.node_id, peer.cluster_id, credential=peer.credential), session
