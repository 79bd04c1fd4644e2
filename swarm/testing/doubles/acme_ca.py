"""A fake certificate authority that speaks ACME on the simulated internet.

It verifies signatures and nonces, validates HTTP-01 challenges against the simulated servers, and enforces the rate
limits of Let's Encrypt. It shares no logic with the client, so that the two do not make the same mistake.
"""

from __future__ import annotations

import hashlib
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from email.utils import formatdate
from itertools import count
from math import ceil
from typing import Any

import trio
from attrs import define, evolve
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature

from swarm.model.specs.routes import LETS_ENCRYPT_URL
from swarm.ports.network.internet import InternetError, InternetRequest, InternetResponse
from swarm.testing.doubles.certificate_signer import CertificateSigner
from swarm.testing.doubles.internet import SimInternet

HOUR_S, DAY_S = 3600.0, 86_400.0
LIMITS = {"orders": (300, 3 * HOUR_S), "domain": (50, 7 * DAY_S), "duplicates": (5, 7 * DAY_S), "failures": (5, HOUR_S)}
"""The capacity of each rate limit's token bucket, and the seconds that an empty bucket takes to refill."""
ORDER_LIFETIME_S = 7 * DAY_S
VALIDATION_S = 0.3


def _decode(text: str) -> bytes:
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))


def _encode(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


class RefusedError(Exception):
    """An error that makes the fake CA respond with an ACME problem document (RFC 8555, section 6.7)."""

    def __init__(self, status: int, type: str, detail: str, retry_after_s: float = 0.0) -> None:
        self.document = {"type": f"urn:ietf:params:acme:error:{type}", "detail": detail}
        headers = {"retry-after": str(ceil(retry_after_s))} if retry_after_s else {}
        self.response = InternetResponse(status, headers, json.dumps(self.document).encode())


@define
class FakeAccount:
    jwk: dict[str, str]
    thumbprint: str
    is_deactivated: bool = False


@define
class FakeOrder:
    """An order, together with its only authorization and challenge."""

    id: str
    account: str
    host: str
    created_at: float
    replaces: str
    status: str = "pending"
    validated_at: float | None = None
    """The time at which the validation's result is published, or None until the client asks for validation."""
    error: dict[str, str] | None = None
    chain: str = ""


@define
class IssuedCertificate:
    host: str
    account: str
    window: tuple[float, float]
    is_replaced: bool = False


class FakeAcmeCa:
    """An ACME server. Scenarios set its public attributes to change its behavior, and read them to check the client's."""

    def __init__(self, internet: SimInternet, now: Callable[[], float], url: str = LETS_ENCRYPT_URL) -> None:
        self.url = url
        self.lifetime_s = 90 * DAY_S
        self.has_renewal_info = True
        self.has_limits = url == LETS_ENCRYPT_URL
        self.caa_excluded: set[str] = set()
        self.internet = internet
        """The internet as the CA sees it when it validates."""
        self.before: Callable[[str], Awaitable[None]] | None = None
        """A hook that gets a request's resource type before the CA handles it. It may raise `RefusedError`."""
        self.after: Callable[[str], Awaitable[None]] | None = None
        """A hook that is called with a request's resource type after the CA has handled the request. It may raise
        `InternetError` to simulate a lost response.
        """
        self.signer = CertificateSigner(now())
        self.accounts: dict[str, FakeAccount] = {}
        self.orders: dict[str, FakeOrder] = {}
        self.certificates: dict[str, IssuedCertificate] = {}
        self.requests: Counter[str] = Counter()
        self.violations: list[str] = []
        """Descriptions of the requests that exceeded a rate limit."""
        self._now = now
        self._base = url.rpartition("/")[0]
        self._numbers = count(1)
        self._nonces: set[str] = set()
        self._buckets: dict[tuple[str, str], tuple[float, float]] = {}
        """The number of tokens in each bucket, and the time at which they were counted."""
        self._latest: dict[tuple[str, str], FakeOrder] = {}
        self._issued_hosts: set[str] = set()
        internet.servers[url.split("/")[2]] = self.serve

    def list_orders(self, host: str) -> list[FakeOrder]:
        return [order for order in self.orders.values() if order.host == host]

    def forget_nonces(self) -> None:
        self._nonces.clear()

    def request_early_renewal(self) -> None:
        """Move every certificate's renewal window into the past, as a CA does before it revokes certificates."""
        for certificate in self.certificates.values():
            certificate.window = (self._now() - 2 * HOUR_S, self._now() - HOUR_S)

    async def serve(self, request: InternetRequest) -> InternetResponse:
        resource, _, id = request.url.removeprefix(f"{self._base}/").partition("/")
        self.requests[resource] += 1
        try:
            if self.before is not None:
                await self.before(resource)
            response = await self._handle(request, resource, id)
        except RefusedError as refusal:
            response = refusal.response
        if self.after is not None:
            await self.after(resource)
        headers = {**response.headers, "date": formatdate(self._now(), usegmt=True)}
        if request.method != "GET":
            headers["replay-nonce"] = f"nonce{next(self._numbers)}"
            self._nonces.add(headers["replay-nonce"])
        return evolve(response, headers=headers)

    async def _handle(self, request: InternetRequest, resource: str, id: str) -> InternetResponse:
        if request.url == self.url:
            return self._build_directory()
        if resource == "new-nonce":
            return InternetResponse(200)
        if resource == "renewal-info":
            return self._build_renewal_info(id)
        account, payload = self._authenticate(request, is_registration=resource == "new-account")
        if resource == "new-account":
            return _build_json({"status": "valid"}, location=account)
        if resource == "new-order":
            order = self._create_order(account, payload)
            return _build_json(self._describe_order(order), location=f"{self._base}/order/{order.id}")
        found = self.orders.get(id)
        if found is None or self._now() > found.created_at + ORDER_LIFETIME_S:
            raise RefusedError(404, "malformed", "No such order")
        if found.account != account:
            raise RefusedError(403, "unauthorized", "The order belongs to another account")
        return await self._handle_order(found, resource, payload)

    async def _handle_order(self, order: FakeOrder, resource: str, payload: Any) -> InternetResponse:
        self._publish_validation(order)
        if resource == "certificate":
            return InternetResponse(200, body=order.chain.encode())
        if resource == "challenge" and order.validated_at is None:
            await self._validate(order)
        if resource in ("authorization", "challenge"):
            return _build_json(self._describe_authorization(order))
        if resource == "finalize":
            self._finalize(order, payload["csr"])
            return _build_json({**self._describe_order(order), "status": "processing"})
        return _build_json(self._describe_order(order))

    def _build_directory(self) -> InternetResponse:
        paths = {"newNonce": "new-nonce", "newAccount": "new-account", "newOrder": "new-order"}
        paths |= {"renewalInfo": "renewal-info"} if self.has_renewal_info else {}
        meta = {"termsOfService": f"{self._base}/terms", "caaIdentities": ["letsencrypt.org"]}
        return _build_json({**{name: f"{self._base}/{path}" for name, path in paths.items()}, "meta": meta})

    def _build_renewal_info(self, id: str) -> InternetResponse:
        if id not in self.certificates:
            raise RefusedError(404, "malformed", "No such certificate")
        start, end = (datetime.fromtimestamp(each, UTC).isoformat() for each in self.certificates[id].window)
        return evolve(_build_json({"suggestedWindow": {"start": start, "end": end}}), headers={"retry-after": "21600"})

    def _authenticate(self, request: InternetRequest, *, is_registration: bool) -> tuple[str, Any]:
        """Verify a signed request. Return the URL of its account, which a registration creates, and its payload."""
        assert (request.method, request.content_type) == ("POST", "application/jose+json")
        signed = json.loads(request.body)
        header = json.loads(_decode(signed["protected"]))
        assert (header["alg"], header["url"]) == ("ES256", request.url)
        assert ("jwk" in header, "kid" in header) == (is_registration, not is_registration)
        if header["nonce"] not in self._nonces:
            raise RefusedError(400, "badNonce", "The nonce is unknown or was used before")
        self._nonces.remove(header["nonce"])
        url = self._register(header["jwk"]) if is_registration else header["kid"]
        if (account := self.accounts.get(url)) is None:
            raise RefusedError(400, "accountDoesNotExist", "No such account")
        if account.is_deactivated:
            raise RefusedError(403, "unauthorized", "The account is deactivated")
        x, y = (int.from_bytes(_decode(account.jwk[name])) for name in "xy")
        signature = _decode(signed["signature"])
        ec.EllipticCurvePublicNumbers(x, y, ec.SECP256R1()).public_key().verify(
            encode_dss_signature(int.from_bytes(signature[:32]), int.from_bytes(signature[32:])),
            f"{signed['protected']}.{signed['payload']}".encode(),
            ec.ECDSA(hashes.SHA256()),
        )
        return url, json.loads(_decode(signed["payload"]) or "null")

    def _register(self, jwk: dict[str, str]) -> str:
        url = next((url for url, account in self.accounts.items() if account.jwk == jwk), "")
        if not url:
            canonical = f'{{"crv":"P-256","kty":"EC","x":"{jwk["x"]}","y":"{jwk["y"]}"}}'
            url = f"{self._base}/account/{next(self._numbers)}"
            self.accounts[url] = FakeAccount(jwk, _encode(hashlib.sha256(canonical.encode()).digest()))
        return url

    # --- rate limits -----------------------------------------------------------------------------------------------
    def _count_tokens(self, limit: str, key: str) -> float:
        size, period_s = LIMITS[limit]
        tokens, counted_at = self._buckets.get((limit, key), (size, self._now()))
        return min(size, tokens + (self._now() - counted_at) * size / period_s)

    def _take_token(self, limit: str, key: str) -> None:
        self._buckets[limit, key] = (self._count_tokens(limit, key) - 1, self._now())

    def _require_token(self, limit: str, key: str) -> None:
        if self.has_limits and (missing := 1 - self._count_tokens(limit, key)) > 0:
            size, period_s = LIMITS[limit]
            self.violations.append(f"the limit on {limit} was exceeded for {key}")
            raise RefusedError(429, "rateLimited", f"too many {limit} for {key}", missing * period_s / size)

    # --- orders ----------------------------------------------------------------------------------------------------
    def _create_order(self, account: str, payload: Any) -> FakeOrder:
        (identifier,) = payload["identifiers"]
        host, replaces = identifier["value"], payload.get("replaces", "")
        assert identifier["type"] == "dns" and "*" not in host
        # Like Let's Encrypt, the CA returns an account's open order instead of creating a second one.
        if (latest := self._latest.get((account, host))) is not None:
            self._publish_validation(latest)
            if latest.status in ("pending", "ready") and self._now() < latest.created_at + ORDER_LIFETIME_S:
                return latest
        if replaces:
            predecessor = self.certificates.get(replaces)
            if predecessor is None or (predecessor.account, predecessor.host) != (account, host):
                raise RefusedError(403, "unauthorized", "The account did not order the certificate to be replaced")
            if predecessor.is_replaced:
                raise RefusedError(409, "alreadyReplaced", "The certificate has been replaced")
        self._require_token("failures", f"{host} {account}")
        self._require_token("duplicates", host)
        if host not in self._issued_hosts:  # renewals are exempt from the "domain" and "orders" limits
            self._require_token("domain", _get_domain(host))
            self._require_token("orders", account)
            self._take_token("orders", account)
        order = FakeOrder(str(next(self._numbers)), account, host, self._now(), replaces)
        self.orders[order.id] = self._latest[account, host] = order
        return order

    async def _validate(self, order: FakeOrder) -> None:
        try:
            await self._fetch_answer(order)
        except RefusedError as failure:
            order.error = failure.document
            self._take_token("failures", f"{order.host} {order.account}")
        order.validated_at = self._now() + VALIDATION_S

    async def _fetch_answer(self, order: FakeOrder) -> None:
        host, token, thumbprint = order.host, _make_token(order), self.accounts[order.account].thumbprint
        if not (addresses := await self.internet.resolve(host)):
            raise RefusedError(400, "dns", f"DNS problem: NXDOMAIN looking up A for {host}")
        if (domain := _get_domain(host)) in self.caa_excluded:
            raise RefusedError(
                403, "caa", f"While processing CAA for {host}: CAA record for {domain} prevents issuance"
            )
        address = max(addresses, key=lambda each: ":" in each)  # IPv6 is preferred
        url = f"http://{host}/.well-known/acme-challenge/{token}"
        try:
            with trio.fail_after(10):
                response = await self.internet.send(InternetRequest("GET", url, address=address))
                if "location" in response.headers:
                    url = response.headers["location"]
                    response = await self.internet.send(InternetRequest("GET", url, address=address))
        except (InternetError, trio.TooSlowError):
            raise RefusedError(400, "connection", f"{address}: Fetching {url}: Connection refused") from None
        if response.body != f"{token}.{thumbprint}".encode():
            raise RefusedError(403, "unauthorized", f"{address}: Invalid response from {url}: {response.status}")

    def _publish_validation(self, order: FakeOrder) -> None:
        if order.status == "pending" and order.validated_at is not None and self._now() >= order.validated_at:
            order.status = "invalid" if order.error else "ready"

    def _finalize(self, order: FakeOrder, csr: str) -> None:
        if order.status != "ready":
            raise RefusedError(403, "orderNotReady", f"The order is {order.status}")
        request = x509.load_der_x509_csr(_decode(csr))
        names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert request.is_signature_valid and names.get_values_for_type(x509.DNSName) == [order.host]
        for limit, key in (("duplicates", order.host), ("domain", _get_domain(order.host))):
            if limit == "duplicates" or order.host not in self._issued_hosts:
                self._require_token(limit, key)
                self._take_token(limit, key)
        start = self._now() - HOUR_S
        order.status, order.chain = (
            "valid",
            self.signer.issue([order.host], request.public_key(), start, self.lifetime_s),
        )
        self._issued_hosts.add(order.host)
        if order.replaces:
            self.certificates[order.replaces].is_replaced = True
        leaf = x509.load_pem_x509_certificate(order.chain.encode())
        key_id = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
        serial = leaf.serial_number.to_bytes(20).lstrip(b"\0")
        id = f"{_encode(key_id or b'')}.{_encode(bytes(serial[0] >> 7) + serial)}"
        window = (start + 0.55 * self.lifetime_s, start + 0.6 * self.lifetime_s)
        self.certificates[id] = IssuedCertificate(order.host, order.account, window)

    def _describe_order(self, order: FakeOrder) -> dict[str, Any]:
        urls = {name: f"{self._base}/{name}/{order.id}" for name in ("finalize", "certificate")}
        return {"status": order.status, "authorizations": [f"{self._base}/authorization/{order.id}"], **urls}

    def _describe_authorization(self, order: FakeOrder) -> dict[str, Any]:
        status = {"pending": "pending", "invalid": "invalid"}.get(order.status, "valid")
        challenge: dict[str, Any] = {
            "type": "http-01",
            "url": f"{self._base}/challenge/{order.id}",
            "token": _make_token(order),
            "status": "processing" if status == "pending" and order.validated_at is not None else status,
        }
        if status == "invalid":
            challenge["error"] = order.error
        return {"status": status, "challenges": [{"type": "dns-01", "status": "pending"}, challenge]}


def _get_domain(host: str) -> str:
    return ".".join(host.split(".")[-2:])


def _make_token(order: FakeOrder) -> str:
    return _encode(hashlib.sha256(order.id.encode()).digest())


def _build_json(document: dict[str, Any], location: str = "") -> InternetResponse:
    return InternetResponse(200, {"location": location} if location else {}, json.dumps(document).encode())
