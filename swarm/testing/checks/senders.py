"""Checks the sender of every message that reaches a mailbox over a link.

Only the message declarations are shared with `wire/authorize.py`. The kernel reports each turn together with the caller
of its message. The caller is compared with what the committed entries say about its node: whether it joined, whether it
was made a manager, and whether its host matches the caller's address. Messages that a manager forwards are checked the
same way, but this module does not check that the forwarding node was a manager.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from attrs import define, field

from swarm.ca.identity import PeerRole
from swarm.model.events import Event
from swarm.model.objects import Cluster, Node
from swarm.model.states import Role
from swarm.runtime.ref import Caller
from swarm.wire.registry import At, find_declaration_by_class

_ROLES_WITHOUT_CERTIFICATE = (PeerRole.ANONYMOUS.value, PeerRole.LOCAL.value)


@lru_cache
def _get_role_values(roles: frozenset[PeerRole]) -> frozenset[str]:
    return frozenset(role.value for role in roles)


@define
class SenderRules:
    """Tracks the cluster's nodes and users through the committed entries, and checks the senders of messages against them."""

    hosts: dict[str, str] = field(factory=dict)
    """The host of every node that has ever joined, by node ID. The host is empty until the node has reported it."""
    managers: set[str] = field(factory=set)
    """The IDs of all current, former and future managers (nodes that are being promoted). Former managers are included
    because a manager certificate stays valid after a demotion.
    """

    people: set[str] = field(factory=set)
    """The names of all users who have ever been able to log in."""

    def record_event(self, event: Event) -> None:
        """Update the known nodes and users from a committed change."""
        node = event.after
        if isinstance(node, Cluster):
            self.people.update(user.name for user in node.people)
        if isinstance(node, Node):
            self.hosts[node.id] = node.description.hostname or self.hosts.get(node.id, "")
            if Role.MANAGER in (node.role, node.spec.desired_role):
                self.managers.add(node.id)

    def find_violation(self, message: Any, caller: Caller, cluster_id: str) -> str:
        """Return why this message should not have reached a mailbox, or "" if it is allowed.

        `cluster_id` is empty until the ID is known.
        """
        if caller.is_local_actor:
            return ""
        message_type = type(message).__name__
        declared = find_declaration_by_class(type(message))
        if declared is None:
            return f"{message_type} from {caller} is not declared as a wire message"
        if caller.role == PeerRole.PERSON.value:
            is_known = caller.node_id in self.people and caller.cluster_id == cluster_id
            may_ask = PeerRole.PERSON in declared.roles or (
                PeerRole.LOCAL in declared.roles and declared.at is not At.NODE
            )
            return (
                ""
                if is_known and may_ask
                else f"{message_type} from {caller} was sent by an unknown or unauthorized user"
            )
        if caller.role not in _get_role_values(declared.roles):
            return f"{message_type} from {caller} is not allowed for the caller's role"
        if caller.role in _ROLES_WITHOUT_CERTIFICATE or not cluster_id:
            return ""
        if caller.cluster_id != cluster_id:
            return f"{message_type} from {caller} came from another cluster"
        if caller.node_id not in self.hosts:
            return f"{message_type} from {caller} came from a node that never joined the cluster"
        if caller.role == PeerRole.MANAGER.value and caller.node_id not in self.managers:
            return f"{message_type} from {caller} was accepted with the manager role, but that node was never a manager"
        host = caller.address.rpartition(":")[0]
        expected_host = self.hosts[caller.node_id]
        if host and expected_host and host != expected_host:
            return f"{message_type} from {caller} came from host {host}, but the caller's node runs on host {expected_host}"
        return ""
