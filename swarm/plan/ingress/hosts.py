"""Builds the configuration that ingress nodes receive for each host, and finds the hosts that a store event affects. Pure."""

from __future__ import annotations

from swarm.model.certificates import HostCertificate, to_wildcard
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.objects import Cluster, Service
from swarm.model.store.view import StoreView
from swarm.plan.ingress.ownership import get_owning_stack
from swarm.plan.ingress.proxy_state import ProxySettings, ServerCertificate
from swarm.plan.ingress.sites import build_site
from swarm.plan.ingress.updates import RoutedHost

WATCHED_KINDS = frozenset({Kind.CLUSTER, Kind.NODE, Kind.SERVICE, Kind.CERTIFICATE, Kind.ACME_ACCOUNT})
"""The kinds of store objects that determine the proxies' configuration and the set of ingress nodes."""


def build_routed_host(view: StoreView, host: str) -> RoutedHost | None:
    """Return the routes, access rules and certificate that ingress nodes need for a host, or None if it has no route.

    The certificate and its private key are included only while the host is served over HTTPS.
    """
    site = build_site(view, host)
    if site is None:
        return None
    stored = view.certificates.find_covering(host) if site.has_tls else None
    return RoutedHost(site, None if stored is None else ServerCertificate(stored.host, stored.chain, stored.key))


def build_proxy_settings(view: StoreView) -> ProxySettings:
    """Return the settings of all proxies. They include the ACME account's thumbprint, but not its key."""
    if view.cluster is None:
        return ProxySettings()
    settings = view.cluster.settings.ingress
    account = view.certificates.get_account(settings.acme_url)
    return ProxySettings(
        http_port=settings.http_port,
        https_port=settings.https_port,
        trusted_proxies=settings.trusted_proxies,
        has_access_log=settings.has_access_log,
        has_proxy_protocol=settings.has_proxy_protocol,
        thumbprint="" if account is None else account.thumbprint,
    )


def list_affected_hosts(view: StoreView, event: Event) -> list[str]:
    """Return the hosts for which the event may change the result of `build_routed_host`. The list may have duplicates."""
    changed = event.object
    if isinstance(changed, HostCertificate):
        if not changed.host.startswith("*."):
            return [changed.host]
        return [host for host in view.routes.list_hosts() if to_wildcard(host) == changed.host]
    if isinstance(changed, Service) and event.alters(Service, _get_site_inputs):
        services = [each for each in (event.before, event.after) if isinstance(each, Service)]
        return [route.host for service in services for route in service.spec.routes]
    if isinstance(changed, Cluster) and event.alters(Cluster, lambda cluster: cluster.maintenance):
        return [host for each in (event.before, event.after) if isinstance(each, Cluster) for host in each.maintenance]
    return []


def _get_site_inputs(service: Service) -> object:
    return service.spec.name, service.spec.routes, service.route_ranks, get_owning_stack(service.spec)
