"""Connects the certificate issuer to the leader's store, ports and ingress nodes."""

from __future__ import annotations

from functools import partial

from swarm.actors.certificates.issuer import CertificateIssuer
from swarm.actors.certificates.worker import CertificatePorts
from swarm.actors.context import ManagerContext
from swarm.actors.ingress.waiting import wait_for_proxies
from swarm.plan.formatting import format_list
from swarm.plan.ingress.nodes import list_ingress_nodes

PROXY_WAIT_S = 15.0
"""Seconds to wait for the ingress nodes to serve a host. A node that is stuck must not hold up certificates for longer."""


def make_certificate_issuer(manager: ManagerContext, term: int) -> CertificateIssuer:
    internet, wait = manager.node.ports.make_internet(), partial(_wait_for_proxies, manager)
    return CertificateIssuer(
        CertificatePorts(manager.store, manager.view, term, manager.clock, manager.entropy, internet, wait)
    )


async def _wait_for_proxies(manager: ManagerContext, host: str) -> str:
    """Wait up to `PROXY_WAIT_S` seconds for the ingress nodes to serve the host. Return an empty string on success, or
    an error message if some nodes are still behind or no node has a working proxy.
    """
    if pending := await wait_for_proxies(manager, host, PROXY_WAIT_S):
        names = format_list(sorted(node.description.hostname or node.id for node in pending))
        return f"the route of {host} has not reached {names} yet: run swarm doctor"
    if all(node.description.proxy_error for node in list_ingress_nodes(manager.view())):
        return f"no node serves routes, so the CA cannot validate {host}: run swarm doctor"
    return ""
