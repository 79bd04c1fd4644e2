"""Decides whether a peer may send a message. Every frame passes this check before it reaches an actor's mailbox.

The inputs are the message's declaration, the peer's certificate, the original caller if a manager forwarded the
request, the cluster ID and the set of removed nodes. The result is the effective caller, or DENIED with the reason. The
message body is never inspected.
"""

from __future__ import annotations

from collections.abc import Container

from swarm.ca.identity import Peer, PeerRole
from swarm.model.error_causes import ErrorCause
from swarm.model.released_phrases import ReleasedPhrase
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.registry import At, WireMessage

NODE_REMOVED_MESSAGE = ReleasedPhrase.NODE_REMOVED.value
"""The error that `swarm status` shows on a removed node. The text does not mention a specific request, because all
requests from such a node are rejected.
"""

LOCAL_ONLY_MESSAGE = "this command applies to a single node and must be run on that node"
CERTIFICATE_REPLACED_MESSAGE = (
    "this certificate was replaced when the manager's disk was locked, so the node must be running from an old copy "
    "of the disk; run `swarm leave --force` to erase that copy, then join again with a token"
)


class LocalOnlyError(SwarmError):
    """A user has sent, through a login, a message that only the node's local socket accepts."""


def authorize_sender(
    declaration: WireMessage,
    direct_peer: Peer,
    original_caller: Peer | None,
    cluster_id: str,
    removed_node_ids: Container[str],
) -> Peer:
    """Return the effective sender of the message: `original_caller` if given, otherwise `direct_peer`.

    `direct_peer` comes from the connection's certificate. `original_caller` is set for a request that a manager
    forwards. Only managers may forward, for at most one hop, and only requests addressed to the leader. Raises DENIED
    with the reason; a node in `removed_node_ids` is also told how to rejoin.
    """
    _check_cluster_membership(declaration, direct_peer, cluster_id, removed_node_ids)
    if original_caller is None:
        caller = direct_peer
    elif direct_peer.role is not PeerRole.MANAGER:
        raise _make_denied_error(
            declaration,
            direct_peer,
            "the sender is not a manager, and only managers may forward requests on behalf of others",
        )
    elif declaration.at is not At.LEADER:
        raise _make_denied_error(
            declaration,
            direct_peer,
            "the message was sent on behalf of another caller, but only requests to the leader may be forwarded",
        )
    else:
        # The original caller must be a current member too, not just the forwarding manager.
        _check_cluster_membership(declaration, original_caller, cluster_id, removed_node_ids)
        caller = original_caller
    if caller.role in declaration.roles:
        return caller
    # A logged-in user may send what a local operator may send, except for messages that address a single node.
    if caller.role is PeerRole.PERSON and PeerRole.LOCAL in declaration.roles:
        if declaration.at is not At.NODE:
            return caller  # the router checks the user's permissions next
        hint = "run `swarm context use local` to switch back to the local node"
        raise LocalOnlyError(ErrorCode.DENIED, LOCAL_ONLY_MESSAGE, {"hint": hint})
    allowed = ", ".join(sorted(role.value for role in declaration.roles))
    raise _make_denied_error(declaration, caller, f"the message may only be sent by: {allowed}")


def _check_cluster_membership(
    declaration: WireMessage, peer: Peer, cluster_id: str, removed_node_ids: Container[str]
) -> None:
    if peer.role in (PeerRole.ANONYMOUS, PeerRole.LOCAL):
        return
    if not cluster_id or peer.cluster_id != cluster_id:
        raise _make_denied_error(
            declaration, peer, f"the sender's certificate belongs to cluster {peer.cluster_id!r}, not to this cluster"
        )
    if not peer.node_id:
        raise _make_denied_error(declaration, peer, "the sender's certificate has no node ID")
    if peer.node_id in removed_node_ids:
        raise SwarmError(ErrorCode.DENIED, NODE_REMOVED_MESSAGE, ErrorCause.NODE_REMOVED.details)


def _make_denied_error(declaration: WireMessage, peer: Peer, reason: str) -> SwarmError:
    return SwarmError(ErrorCode.DENIED, f"{declaration.tag} from {describe_peer(peer)} is refused: {reason}")


def describe_peer(peer: Peer) -> str:
    """Describe a peer for messages: `worker 3k2...`, `a peer without a certificate`, `the local socket`."""
    if peer.role is PeerRole.ANONYMOUS:
        return "a peer without a certificate"
    if peer.role is PeerRole.LOCAL:
        return "the local socket" + (f" of {peer.node_id}" if peer.node_id else "")
    return f"{peer.role.value} {peer.node_id}"
