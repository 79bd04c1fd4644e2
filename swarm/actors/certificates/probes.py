"""Contacts a routed host at its public addresses, as the CA and a browser would.

Any deployer can choose the host name, and so the addresses that the leader contacts. To limit server-side request
forgery, the probes send only GET requests for fixed paths, and only to the HTTP and HTTPS ports of addresses that have
passed the address filters. The only redirect that they follow is from HTTP to HTTPS for the same host and path.
"""

from __future__ import annotations

from collections.abc import Collection

import trio

from swarm.plan.certificates.address_check import (
    REDIRECT_STATUSES,
    ProbeOutcome,
    ProbeResult,
    is_forbidden_address,
    select_addresses,
)
from swarm.plan.certificates.problems import CHALLENGE_PATH
from swarm.plan.ingress.proxy_client_rules import REDIRECT_PROBE_PATH
from swarm.ports.network.internet import Internet, InternetError, InternetRequest, InternetResponse, NoRouteError

LOOKUP_TIMEOUT_S = 10.0
PROBE_TIMEOUT_S = 5.0
REDIRECT_PROBE_TIMEOUT_S = 2.0
"""The timeout of the redirect loop probe, in seconds. It is short because a host's certificate is not ordered until the
probe has finished.
"""
ANSWER_BYTES_MAX = 256


async def resolve_host(internet: Internet, host: str) -> list[str]:
    """Return the host's addresses. If the lookup fails, return an empty list; the next check repeats the lookup."""
    with trio.move_on_after(LOOKUP_TIMEOUT_S):
        try:
            return select_addresses(await internet.resolve(host))
        except InternetError:
            pass
    return []


async def probe_challenge(
    internet: Internet, host: str, addresses: Collection[str], http_port: int, token: str, thumbprint: str
) -> list[ProbeResult]:
    """Request an HTTP-01 challenge response from all addresses concurrently, and return one result for each address, in
    the order of `addresses`.

    The CA connects to port 80. If `http_port` is another port, a correct response on that port also counts as success:
    a router may forward port 80 only for external clients, and a private CA may connect to `http_port`.
    """
    results = {address: ProbeResult(address, ProbeOutcome.NO_RESPONSE) for address in addresses}

    async def probe_port(address: str, port: int, siblings: trio.CancelScope) -> None:
        result = await _fetch_challenge(internet, host, address, port, token, thumbprint)
        if result.outcome is ProbeOutcome.ANSWERED:
            results[address] = result
            siblings.cancel()
        elif port == 80 and results[address].outcome is not ProbeOutcome.ANSWERED:
            results[address] = result

    async def probe_address(address: str) -> None:
        async with trio.open_nursery() as ports:
            for port in sorted({80, http_port}):
                ports.start_soon(probe_port, address, port, ports.cancel_scope)

    with trio.move_on_after(PROBE_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(probe_address, address)
    return list(results.values())


async def _fetch_challenge(
    internet: Internet, host: str, address: str, port: int, token: str, thumbprint: str
) -> ProbeResult:
    if is_forbidden_address(address):
        return ProbeResult(address, ProbeOutcome.FORBIDDEN)
    path = CHALLENGE_PATH + token
    try:
        response = await _get(internet, address, f"http://{host}{'' if port == 80 else f':{port}'}{path}")
        if _redirects_to_https(response, host, path):  # a load balancer may redirect, and the CA would follow
            response = await _get(internet, address, f"https://{host}{path}")
    except InternetError as error:
        return ProbeResult(
            address, ProbeOutcome.NO_ROUTE if isinstance(error, NoRouteError) else ProbeOutcome.NO_RESPONSE
        )
    if _redirects_to_https(response, host, path):
        return ProbeResult(address, ProbeOutcome.REDIRECT_LOOP, response.status)
    is_correct = response.status == 200 and response.body.rstrip() == f"{token}.{thumbprint}".encode()
    return ProbeResult(address, ProbeOutcome.ANSWERED if is_correct else ProbeOutcome.WRONG_ANSWER, response.status)


async def probe_redirect_loop(
    internet: Internet, host: str, addresses: Collection[str], node_addresses: Collection[str]
) -> bool:
    """Return True if an HTTPS request for the host is redirected to its own URL.

    Such a loop occurs if a load balancer or CDN in front of the cluster forwards the request as plain HTTP. The probe
    is not sent to `node_addresses`, where no load balancer is involved.
    """
    foreign = [each for each in addresses if each not in node_addresses and not is_forbidden_address(each)]
    if not foreign:
        return False
    with trio.move_on_after(REDIRECT_PROBE_TIMEOUT_S):
        try:
            response = await _get(internet, foreign[0], f"https://{host}{REDIRECT_PROBE_PATH}")
            return _redirects_to_https(response, host, REDIRECT_PROBE_PATH)
        except InternetError:
            pass
    return False


async def _get(internet: Internet, address: str, url: str) -> InternetResponse:
    return await internet.send(InternetRequest("GET", url, address=address, body_bytes_max=ANSWER_BYTES_MAX))


def _redirects_to_https(response: InternetResponse, host: str, path: str) -> bool:
    targets = (f"https://{host}{path}", f"https://{host}:443{path}")
    return response.status in REDIRECT_STATUSES and response.headers.get("location") in targets
