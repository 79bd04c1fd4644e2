"""Defines the updates that the leader sends to an ingress node, and the table in which the node applies them. Pure.

A change to many hosts is split into several messages, called pages. The node collects the pages and applies none of
them until the last one has arrived, so that its proxy never serves a partial state.
"""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.plan.ingress.proxy_state import ProxySettings, ProxyState, ServerCertificate, Site


@frozen(weakref_slot=False)
class RoutedHost:
    """A host's routes and access rules (`site`), and its certificate, if any. Several hosts may share a wildcard
    certificate.
    """

    site: Site
    certificate: ServerCertificate | None = None


@frozen
class IngressCheckpoint:
    """The marker on the last page of a series of updates. After applying the series, the node has the leader's full state."""

    sequence: int
    """The sequence number of the leader's latest change. The node sends it back to confirm that it has applied the
    change. Each new leader counts from 1.
    """
    digest: bytes = field(repr=False)
    """A digest of all hosts, which the node sends when it resubscribes. If the digest is still current, the leader does
    not resend the hosts.
    """
    settings: ProxySettings = ProxySettings()


@frozen
class IngressUpdate:
    """One page of changes for an ingress node."""

    is_reset: bool = False
    """Whether this page begins the full state, which replaces all hosts that the node has."""
    hosts: tuple[RoutedHost, ...] = field(default=(), repr=False)
    removed: tuple[str, ...] = ()
    checkpoint: IngressCheckpoint | None = None
    """The checkpoint if this is the last page of its series, or None if more pages follow."""


class IngressTable:
    """An ingress node's copy of the configuration of all routed hosts, assembled from the leader's updates."""

    def __init__(self) -> None:
        self.state: ProxyState | None = None
        """The state at the last checkpoint, or None before the first one."""
        self.digest = b""
        """The digest at the last checkpoint."""
        self.hidden_ports: frozenset[int] = frozenset()
        """The hidden ports (routing mesh ports) to which the routes in `state` forward requests."""
        self._hosts: dict[str, RoutedHost] = {}
        self._pages: list[IngressUpdate] = []

    def discard_pages(self) -> None:
        """Drop the pages received since the last checkpoint. Call this when the stream of updates ends or starts over."""
        self._pages.clear()

    def add_page(self, update: IngressUpdate) -> None:
        """Collect a page. If it has a checkpoint, apply all collected pages and replace `state`."""
        if update.is_reset:
            self.discard_pages()
        self._pages.append(update)
        if update.checkpoint is None:
            return
        for page in self._pages:
            if page.is_reset:
                self._hosts.clear()
            for host in page.removed:
                self._hosts.pop(host, None)
            self._hosts.update({routed.site.host: routed for routed in page.hosts})
        self._pages.clear()
        sites = {host: routed.site for host, routed in self._hosts.items()}
        certificates = {each.certificate.host: each.certificate for each in self._hosts.values() if each.certificate}
        self.state = ProxyState(update.checkpoint.settings, sites, certificates)
        self.digest = update.checkpoint.digest
        targets = [target for site in sites.values() for target in site.targets]
        self.hidden_ports = frozenset(
            [port for target in targets for port in (target.port, target.canary_port) if port]
        )
