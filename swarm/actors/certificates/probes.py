"""Contacts a routed host at its public addresses, as the CA and a browser would.

A deployer chooses the host name. The probes therefore send only GET requests for fixed paths, to the HTTP and HTTPS
ports of the addresses that were vetted, and follow no redirect to another host, port or path.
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
from swarm.ports.network.internet import Internet, InternetError, InternetRequest, InternetResponse, NoRouteError

LOOKUP_TIMEOUT_S = 10.0
PROBE_TIMEOUT_S = 5.0
REDIRECT_PROBE_TIMEOUT_S = 2.0
"""The timeout of the redirect loop probe, in seconds. It is short because the first order waits for the result."""
ANSWER_BYTES_MAX = 256
REDIRECT_PROBE_PATH = "/.well-known/swarm-redirect-check"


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
    """Fetch a challenge from all addresses at once, and return the results in the order of `addresses`.

    The CA connects to port 80. If the proxies listen on another port, an answer there counts too: a router may forward
    port 80 only for clients outside, and a private CA may use the other port.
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
        if _redirects_to_https(response, host, path):  # a proxy in front may do this, and the CA follows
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

    That happens if a proxy in front forwards the request as plain HTTP. The request may reach the service, so it is not
    sent to the nodes' own addresses, which have no proxy in front.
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
