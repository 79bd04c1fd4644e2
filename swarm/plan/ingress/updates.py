"""Defines the updates that the leader sends to an ingress node, and the node's table of them. Pure.

A change of many hosts is split into pages. The node collects the pages and uses none of them until the last one has
arrived, so that its proxy never serves a partial state.
"""

from __future__ import annotations

from attrs import field, frozen

from swarm.plan.ingress.proxy_state import ProxySettings, ProxyState, ServerCertificate, Site


@frozen(weakref_slot=False)
class RoutedHost:
    """A site and the certificate with which it is served, if it has one. Several hosts may share a wildcard."""

    site: Site
    certificate: ServerCertificate | None = None


@frozen
class IngressCheckpoint:
    """The end of a series of pages. The node has the leader's complete state once it has applied these pages."""

    sequence: int
    """The number of the leader's latest change, which the node confirms. Each leader counts from 1."""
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
    """The checkpoint that this page reaches, or None if more pages follow."""


class IngressTable:
    """A node's copy of the routed hosts."""

    def __init__(self) -> None:
        self.state: ProxyState | None = None
        """The state at the last checkpoint, or None before the first one."""
        self.digest = b""
        """The digest at the last checkpoint."""
        self.hidden_ports: frozenset[int] = frozenset()
        """The hidden ports to which `state` routes."""
        self._hosts: dict[str, RoutedHost] = {}
        self._pages: list[IngressUpdate] = []

    def discard_pages(self) -> None:
        """Drop the pages since the last checkpoint, because their stream has ended or starts over."""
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
