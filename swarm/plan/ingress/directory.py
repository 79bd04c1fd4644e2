"""Tracks, on the leader, each routed host's configuration and the updates that each ingress node has applied. Pure.

Each host has an *entry* with its routes, access rules and certificate. An ingress node subscribes to the entries and
receives them in messages called *pages*. The last page of a series carries a *checkpoint*, which the node confirms once
it has applied the pages.

A subscription does not queue messages. It stores the names of the hosts that have changed, and a page is built from the
current entries when the node can accept one. To send the full state, all hosts are marked as changed. Removed hosts are
marked too, so the set of names could grow without bound. If a node falls too far behind, its set is therefore dropped
and the node receives the full state again.

The digest of the state is the sum of the entries' hashes. A change updates it in constant time, and every leader
computes the same digest, so after an election no hosts are resent to a node that is up to date.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable

from attrs import define, field

from swarm.classes import frozen
from swarm.model.codec.plain import dumps
from swarm.model.ids import NodeId, Version
from swarm.model.objects import Node
from swarm.model.store.view import StoreView
from swarm.plan.ingress.hosts import build_proxy_settings, build_routed_host
from swarm.plan.ingress.nodes import list_ingress_nodes
from swarm.plan.ingress.proxy_state import ProxySettings
from swarm.plan.ingress.updates import IngressCheckpoint, IngressUpdate, RoutedHost

HOSTS_PER_BATCH = 100
"""The maximum number of hosts to rebuild in one call, or to put in one page. Either takes a few milliseconds."""
PAGE_BYTES = 256 * 1024
"""The size at which a page is closed. Its last host may exceed it."""
DIGEST_BYTES = 32


@frozen(weakref_slot=False)
class _Entry:
    routed: RoutedHost
    sequence: int
    """The value of `IngressDirectory.sequence` when this entry last changed."""
    hash: int = field(repr=False)
    size_bytes: int


@define(eq=False)
class IngressSubscription:
    """The leader's record of what one ingress node has received and confirmed."""

    id: str
    offered_digest: bytes | None = field(repr=False)
    """The digest of the hosts that the node already had when it subscribed. It is empty if the node needs the full
    state, and None once the first page has been built.
    """
    unsent: dict[str, None] = field(factory=dict)
    """The hosts that have changed since they were last sent, in order."""
    sent: int = 0
    """The sequence number of the last checkpoint that was sent."""
    confirmed: int = 0
    """The sequence number of the last checkpoint that the node has applied."""


class IngressDirectory:
    """The leader's table of the routed hosts' configuration and of the ingress nodes' subscriptions to it.

    The table is empty on followers.
    """

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Forget all hosts and subscriptions."""
        self.sequence = 1
        """A counter that increases with every change to a host's entry or to the proxy settings."""
        self._entries: dict[str, _Entry] = {}
        self._stale: dict[str, None] = {}
        """The hosts whose entries must be rebuilt from the store."""
        self._hash_sum = 0
        self._settings = ProxySettings()
        self._settings_sequence = self._removal_sequence = self.sequence
        self._subscriptions: dict[NodeId, IngressSubscription] = {}
        self._serving: tuple[Version, list[Node]] | None = None
        """The reachable ingress nodes without a proxy error, cached for one version of the store."""

    # --- the store --------------------------------------------------------------------------------------------------
    def mark_stale(self, hosts: Iterable[str]) -> None:
        """Mark hosts whose routes, access rules or certificate may have changed, so that `refresh_batch` rebuilds their
        entries.
        """
        self._stale.update(dict.fromkeys(hosts))

    def mark_all_stale(self, view: StoreView) -> None:
        """Mark every host for rebuilding by `refresh_batch`. Call this if store events were missed."""
        self.mark_stale([*self._entries, *view.routes.list_hosts()])

    def refresh_batch(self, view: StoreView, on_failure: Callable[[str, Exception], None]) -> bool:
        """Rebuild the proxy settings and the entries of up to `HOSTS_PER_BATCH` stale hosts. Return True if stale hosts
        remain.

        If building an entry raises an exception, the host and the exception are passed to `on_failure`. The host's old
        entry is then removed, because it might lack new access rules.
        """
        settings = build_proxy_settings(view)
        if settings != self._settings:
            self.sequence += 1
            self._settings, self._settings_sequence = settings, self.sequence
        for _ in range(min(HOSTS_PER_BATCH, len(self._stale))):
            host, _ = self._stale.popitem()
            try:
                self._set_entry(host, build_routed_host(view, host))
            except Exception as bug:  # one bad host must not take down the others
                self._set_entry(host, None)
                on_failure(host, bug)
        return bool(self._stale)

    def _set_entry(self, host: str, routed: RoutedHost | None) -> None:
        old = self._entries.get(host)
        if routed == (None if old is None else old.routed):
            return
        self.sequence += 1
        if routed is None:
            del self._entries[host]
            self._removal_sequence = self.sequence
        else:
            encoded = dumps(routed, RoutedHost)
            entry = _Entry(routed, self.sequence, int.from_bytes(hashlib.sha256(encoded).digest()), len(encoded))
            self._entries[host] = entry
            self._hash_sum += entry.hash
        self._hash_sum -= 0 if old is None else old.hash
        unsent_max = 2 * len(self._entries) + HOSTS_PER_BATCH
        for subscription in self._subscriptions.values():
            subscription.unsent[host] = None
            if len(subscription.unsent) > unsent_max:
                subscription.unsent, subscription.offered_digest = {}, b""

    def _compute_digest(self) -> bytes:
        return (self._hash_sum % (1 << 8 * DIGEST_BYTES)).to_bytes(DIGEST_BYTES)

    # --- the nodes --------------------------------------------------------------------------------------------------
    def subscribe(self, node_id: NodeId, subscription_id: str, digest: bytes) -> None:
        """Start a node's subscription, replacing its earlier one.

        `digest` comes from the last checkpoint that the node has received. If it is still current, no hosts are resent.
        """
        self._subscriptions[node_id] = IngressSubscription(subscription_id, digest)

    def unsubscribe(self, node_id: NodeId) -> None:
        self._subscriptions.pop(node_id, None)

    def confirm(self, node_id: NodeId, subscription_id: str, sequence: int) -> None:
        """Record that a node has applied all changes up to `sequence`. A confirmation for an earlier subscription is
        ignored.
        """
        subscription = self._subscriptions.get(node_id)
        if subscription is not None and subscription.id == subscription_id:
            subscription.confirmed = max(subscription.confirmed, min(sequence, subscription.sent))

    def build_page(self, node_id: NodeId) -> IngressUpdate | None:
        """Return the next update message for a subscribed node, or None if the node has been sent everything.

        Call `refresh_batch` until no stale hosts remain before calling this method. Otherwise the node would take a
        partial state for the complete one.
        """
        assert not self._stale, "all hosts must be rebuilt before a page is sent"
        subscription = self._subscriptions[node_id]
        if subscription.sent == self.sequence:
            return None
        is_reset = False
        if subscription.offered_digest is not None:
            is_reset = subscription.offered_digest != self._compute_digest()
            subscription.unsent = dict.fromkeys(self._entries) if is_reset else {}
            subscription.offered_digest = None
        hosts: list[RoutedHost] = []
        removed: list[str] = []
        size_bytes = 0
        while subscription.unsent and len(hosts) + len(removed) < HOSTS_PER_BATCH and size_bytes < PAGE_BYTES:
            host, _ = subscription.unsent.popitem()
            entry = self._entries.get(host)
            if entry is None:
                removed.append(host)
            else:
                hosts.append(entry.routed)
                size_bytes += entry.size_bytes
        if subscription.unsent:
            return IngressUpdate(is_reset, tuple(hosts), tuple(removed))
        subscription.sent = self.sequence
        checkpoint = IngressCheckpoint(self.sequence, self._compute_digest(), self._settings)
        return IngressUpdate(is_reset, tuple(hosts), tuple(removed), checkpoint)

    def list_pending_nodes(self, view: StoreView, host: str) -> list[Node]:
        """Return the reachable ingress nodes that have not confirmed the host's configuration as it is in `view`.

        The configuration consists of the host's routes, access rules and certificate, and the proxy settings, including
        the ACME account's thumbprint. For a host without routes, the result is the nodes that may still serve it.

        Nodes that report a proxy error are left out, because waiting for them would not help.
        """
        if not view.routes.has_routes:
            return []  # without routes, the nodes stop their proxies and confirm nothing
        nodes = self._list_serving_nodes(view)
        entry = self._entries.get(host)
        try:
            # Compare with the store instead of relying on `_stale`, because the latest store events may still be in the
            # actor's mailbox.
            is_current = build_routed_host(view, host) == (None if entry is None else entry.routed)
        except Exception:  # `refresh_batch` reports the bug; no node serves this host
            is_current = False
        if not is_current or build_proxy_settings(view) != self._settings:
            return list(nodes)
        needed = max(self._settings_sequence, self._removal_sequence if entry is None else entry.sequence)
        return [node for node in nodes if (each := self._subscriptions.get(node.id)) is None or each.confirmed < needed]

    def _list_serving_nodes(self, view: StoreView) -> list[Node]:
        if self._serving is None or self._serving[0] != view.version:
            reachable = [node for node in list_ingress_nodes(view) if not node.status.state.is_unreachable]
            self._serving = view.version, [node for node in reachable if not node.description.proxy_error]
        return self._serving[1]
