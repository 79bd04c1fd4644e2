"""Messages between the leader's `ingress` actor and the `proxy` actor of each ingress node."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.plan.ingress.updates import IngressUpdate
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import NODES, At, Lane, wire_message


@wire_message("ingress.follow", to="ingress", at=At.LEADER, roles=NODES, lane=Lane.BULK)
@frozen
class FollowIngress(Subscribe[IngressUpdate]):
    """Receive all routed hosts with their private keys, and then every change. Replaces the node's earlier subscription.

    Fails with PRECONDITION if the calling node is not an ingress node, or as soon as it stops being one.
    """

    subscription_id: str
    """A random ID, which keeps a late confirmation from being applied to another subscription."""
    digest: bytes = field(default=b"", repr=False)
    """The digest of all routed hosts from the last `IngressCheckpoint` that the node received, or empty if there was
    none. If the digest is still current, the leader does not send the hosts again.
    """


@wire_message("ingress.confirm", to="ingress", at=At.LEADER, roles=NODES)
@frozen
class ConfirmIngress(Request[None]):
    """Confirm that the calling node's proxy and routing mesh have applied all of the leader's changes up to `sequence`,
    which comes from an `IngressCheckpoint`.
    """

    subscription_id: str
    sequence: int
