"""Implements a client for ACME (RFC 8555) with HTTP-01 challenges and renewal information (RFC 9773).

The client's only state is a cache of unused nonces and of the ACME directory, which lists the CA's URLs. An order can
therefore be continued by any client that has the account, the order's URL and the certificate's key. Nothing in a
response is trusted to have the expected type or size.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any

import trio

from swarm.backoff import Backoff
from swarm.ca.acme import create_host_csr, sign_request
from swarm.classes import frozen
from swarm.model.certificates import AcmeAccount
from swarm.plan.certificates.problems import AcmeError
from swarm.plan.certificates.renewal import RenewalWindow
from swarm.ports.network.internet import Internet, InternetError, InternetFailure, InternetRequest, InternetResponse

REQUEST_TIMEOUT_S = 15.0
CHALLENGE_TIMEOUT_S = 45.0
"""The timeout of the request that starts a validation. step-ca responds only after the validation, which takes up to 30 s."""
BAD_NONCE_ATTEMPTS_MAX = 20
NOT_FOUND_ATTEMPTS_MAX, NOT_FOUND_DELAY_S = 5, 1.0
"""The maximum number of attempts for a request that gets status 404, and the delay between attempts in seconds. Let's
Encrypt reads from database replicas, which may not have a new order, authorization or certificate yet.
"""
NONCES_MAX = 16
URL_LENGTH_MAX = 1024
DIRECTORY_TTL_S = 3600.0
POLL_DELAY_S, POLL_DELAY_S_MAX = 0.2, 5.0
"""The initial and maximum delay between two requests for the state of an order, unless the CA asks for a longer one."""
POLL_DURATION_S_MAX = 90.0
"""Seconds after which an order that is still in progress is left for a later attempt."""
_ERROR_PREFIX = "urn:ietf:params:acme:error:"


@frozen
class AcmeDirectory:
    """The URLs of a CA's resources. The optional ones are empty if the CA does not have them."""

    new_nonce: str
    new_account: str
    new_order: str
    renewal_info: str = ""
    terms: str = ""
    caa_identity: str = ""
    """The domain name that a DNS CAA record must contain to allow this CA to issue certificates."""


class AcmeClient:
    """A client for one CA. Its methods may run concurrently, and raise `AcmeError`."""

    def __init__(
        self, internet: Internet, directory_url: str, roots: str, on_date: Callable[[float | None], None]
    ) -> None:
        """Create a client. `roots` holds the PEM certificates with which to verify the CA's server, or is empty for the
        host's trust store. `on_date` is called for each response, with the Unix time in its Date header, or with None
        if that header is missing or invalid.
        """
        self.directory_url = directory_url
        self.roots = roots
        self.directory: AcmeDirectory | None = None
        """The directory that was fetched last."""
        self._internet = internet
        self._on_date = on_date
        self._directory_expires_at = 0.0
        self._nonces: deque[str] = deque(maxlen=NONCES_MAX)

    async def fetch_directory(self, *, uses_cache: bool = True) -> AcmeDirectory:
        if self.directory is not None and uses_cache and trio.current_time() < self._directory_expires_at:
            return self.directory
        document = _parse_json(await self._send("GET", self.directory_url))
        meta = _get_object(document, "meta")
        identities = [each for each in _get_list(meta, "caaIdentities") if isinstance(each, str)]
        renewal_info, terms = document.get("renewalInfo"), meta.get("termsOfService")
        self.directory = AcmeDirectory(
            new_nonce=_require_url(document.get("newNonce"), "new nonces"),
            new_account=_require_url(document.get("newAccount"), "new accounts"),
            new_order=_require_url(document.get("newOrder"), "new orders"),
            renewal_info=str(renewal_info) if _is_url(renewal_info) else "",
            terms=str(terms) if _is_url(terms, schemes=("https://", "http://", "data:")) else "",
            caa_identity=identities[0] if identities else "",
        )
        self._directory_expires_at = trio.current_time() + DIRECTORY_TTL_S
        return self.directory

    async def register(self, key: str) -> str:
        """Create an account for the key, or find the existing one. Return its URL."""
        directory = await self.fetch_directory()
        response = await self._post(key, "", directory.new_account, {"termsOfServiceAgreed": True})
        return _require_url(response.headers.get("location"), "the account")

    async def create_order(self, account: AcmeAccount, host: str, replaces: str = "") -> str:
        """Order a certificate for the host, and return the order's URL. For a renewal, `replaces` is the old
        certificate's ID from `compute_certificate_id`.
        """
        directory = await self.fetch_directory()
        payload: dict[str, object] = {"identifiers": [{"type": "dns", "value": host}]}
        response = None
        if replaces and directory.renewal_info:
            try:
                response = await self._post(
                    account.key, account.url, directory.new_order, {**payload, "replaces": replaces}
                )
            except AcmeError as error:
                # Status 409 means that another order has replaced the certificate. CAs also refuse to replace a
                # certificate that they have forgotten or that belongs to another account, each in its own way.
                if error.type == "rateLimited" or error.status not in (400, 401, 403, 404, 409, 500):
                    raise
        if response is None:
            response = await self._post(account.key, account.url, directory.new_order, payload)
        return _require_url(response.headers.get("location"), "the order")

    async def complete_order(self, account: AcmeAccount, order_url: str, host: str, key: str) -> bytes:
        """Complete an order, starting from its current state, and return the certificate chain."""
        deadline, backoff = trio.current_time() + POLL_DURATION_S_MAX, Backoff(POLL_DELAY_S, POLL_DELAY_S_MAX)
        while True:
            challenge_error: Mapping[str, Any] = {}
            response = await self._post(account.key, account.url, order_url)
            order = _parse_json(response)
            if order.get("status") == "ready":
                finalize_url = _require_url(order.get("finalize"), "finalizing the order")
                response = await self._post(account.key, account.url, finalize_url, {"csr": create_host_csr(key, host)})
                order = _parse_json(response)
            status = order.get("status")
            if status == "valid":
                url = _require_url(order.get("certificate"), "the certificate")
                return (await self._post(account.key, account.url, url)).body
            if status in ("pending", "invalid"):
                response, challenge_error = await self._answer_challenge(account, order, is_pending=status == "pending")
            if status not in ("pending", "ready", "processing"):
                raise _convert_problem(_get_object(order, "error"), "the order has expired or failed", ends_order=True)
            delay_s = max(backoff.next_delay_s(), _parse_retry_after_s(response))
            if trio.current_time() + delay_s > deadline:
                error = _convert_problem(challenge_error, "the CA has not completed the order yet", ends_order=False)
                error.retry_after_s = delay_s
                raise error
            await trio.sleep(delay_s)

    async def _answer_challenge(
        self, account: AcmeAccount, order: Mapping[str, Any], *, is_pending: bool
    ) -> tuple[InternetResponse, Mapping[str, Any]]:
        """Ask the CA to validate the order's HTTP-01 challenge, unless validation has already begun. Raise `AcmeError`
        with the CA's reason if validation has failed.

        Return the response that describes the order's authorization, and the error of the last attempt if the CA is
        still repeating the validation (RFC 8555, section 8.2).
        """
        url = _require_url(next(iter(_get_list(order, "authorizations")), None), "the order's authorization")
        response = await self._post(account.key, account.url, url)
        authorization = _parse_json(response)
        challenges = [each for each in _get_list(authorization, "challenges") if isinstance(each, dict)]
        challenge = next((each for each in challenges if each.get("type") == "http-01"), {})
        if "invalid" in (authorization.get("status"), challenge.get("status")):
            raise _convert_problem(_get_object(challenge, "error"), "the validation failed", ends_order=True)
        if not is_pending or authorization.get("status") != "pending":
            return response, {}
        if not challenge:
            raise AcmeError("the CA offers no HTTP-01 challenge for this host", "rejectedIdentifier", ends_order=True)
        if challenge.get("status") == "pending":
            url = _require_url(challenge.get("url"), "the challenge")
            answered = _parse_json(await self._post(account.key, account.url, url, {}, CHALLENGE_TIMEOUT_S))
            if answered.get("status") == "pending" and (error := _get_object(answered, "error")):
                raise _convert_problem(error, "the validation failed", ends_order=True)
        return response, _get_object(challenge, "error")

    async def fetch_renewal_window(self, certificate_id: str) -> RenewalWindow | None:
        """Return the period in which the CA wants the certificate renewed, or None if the CA has no such service."""
        directory = await self.fetch_directory()
        if not directory.renewal_info or not certificate_id:
            return None
        response = await self._send("GET", f"{directory.renewal_info.rstrip('/')}/{certificate_id}")
        window = _get_object(_parse_json(response), "suggestedWindow")
        start, end = _parse_timestamp(window.get("start")), _parse_timestamp(window.get("end"))
        if start is None or end is None or end <= start:
            raise AcmeError("the CA sent an invalid renewal window")
        return RenewalWindow(start, end, _parse_retry_after_s(response))

    async def _post(
        self,
        key: str,
        account_url: str,
        url: str,
        payload: Mapping[str, object] | None = None,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> InternetResponse:
        bad_nonces = not_found = 0
        while True:
            if not self._nonces:
                await self._send("HEAD", (await self.fetch_directory()).new_nonce)
            if not self._nonces:
                raise AcmeError("the CA sent no nonce")
            # The newest nonce is used first. After a badNonce error, that is the one which came with the error.
            body = sign_request(key, account_url, url, self._nonces.pop(), payload)
            try:
                return await self._send("POST", url, body, timeout_s)
            except AcmeError as error:
                if error.type == "badNonce" and (bad_nonces := bad_nonces + 1) < BAD_NONCE_ATTEMPTS_MAX:
                    continue
                if error.status != 404 or (not_found := not_found + 1) == NOT_FOUND_ATTEMPTS_MAX:
                    raise
            await trio.sleep(NOT_FOUND_DELAY_S)

    async def _send(
        self, method: str, url: str, body: bytes = b"", timeout_s: float = REQUEST_TIMEOUT_S
    ) -> InternetResponse:
        request = InternetRequest(method, url, body, "application/jose+json" if body else "", roots=self.roots)
        try:
            with trio.fail_after(timeout_s):
                response = await self._internet.send(request)
        except trio.TooSlowError:
            raise AcmeError(f"the CA at {self.directory_url} did not respond within {timeout_s:g} s") from None
        except InternetError as error:
            text = f"cannot reach the CA at {self.directory_url}: {error}"
            if error.failure is InternetFailure.CERTIFICATE:
                text += ": install ca-certificates on the managers, or set --acme-root for a private CA"
            raise AcmeError(text) from None
        self._on_date(_parse_http_date(response.headers.get("date", "")))
        if nonce := response.headers.get("replay-nonce"):
            self._nonces.append(nonce)
        if response.status >= 300:
            raise _convert_error_response(response)
        return response


def _convert_error_response(response: InternetResponse) -> AcmeError:
    try:
        problem = _parse_json(response)
    except AcmeError:
        problem = {}
    error = _convert_problem(problem, f"the CA answers with status {response.status}", ends_order=False)
    error.status, error.retry_after_s = response.status, _parse_retry_after_s(response)
    if response.status == 429:
        error.type = "rateLimited"
    is_temporary = error.type in ("rateLimited", "badNonce", "orderNotReady") or response.status == 408
    error.ends_order = 400 <= response.status < 500 and not is_temporary
    return error


def _convert_problem(problem: Mapping[str, Any], default_text: str, *, ends_order: bool) -> AcmeError:
    """Convert a problem document (RFC 8555, section 6.7). An order has one host, so only the first subproblem is used."""
    subproblem = next((each for each in _get_list(problem, "subproblems") if isinstance(each, dict)), problem)
    detail, kind = subproblem.get("detail"), subproblem.get("type")
    text = f"the CA says: {detail}" if isinstance(detail, str) and detail else default_text
    return AcmeError(text, kind.removeprefix(_ERROR_PREFIX) if isinstance(kind, str) else "", ends_order=ends_order)


def _parse_json(response: InternetResponse) -> dict[str, Any]:
    try:
        document = json.loads(response.body)
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict):
        raise AcmeError("the CA's response is not an ACME document: check --acme-url")
    return document


def _get_object(document: Mapping[str, Any], name: str) -> dict[str, Any]:
    value = document.get(name)
    return value if isinstance(value, dict) else {}


def _get_list(document: Mapping[str, Any], name: str) -> list[Any]:
    value = document.get(name)
    return value if isinstance(value, list) else []


def _is_url(value: object, schemes: tuple[str, ...] = ("https://",)) -> bool:
    is_text = isinstance(value, str) and len(value) <= URL_LENGTH_MAX and value.startswith(schemes)
    return is_text and all("!" <= character <= "~" for character in str(value))


def _require_url(value: object, name: str) -> str:
    if not _is_url(value):
        raise AcmeError(f"the CA did not send an HTTPS URL for {name}")
    return str(value)


def _parse_timestamp(value: object) -> float | None:
    try:
        date = datetime.fromisoformat(str(value))
        return date.timestamp() if date.tzinfo else None
    except (ValueError, OverflowError):
        return None


def _parse_http_date(text: str) -> float | None:
    try:
        date = parsedate_to_datetime(text)
        return (date if date.tzinfo else date.replace(tzinfo=UTC)).timestamp()
    except (ValueError, OverflowError):
        return None


def _parse_retry_after_s(response: InternetResponse) -> float:
    """Return the delay in the Retry-After header in seconds, or 0 if there is none. If the header holds a date, the
    delay is measured from the response's Date header, so that the local clock does not matter.
    """
    text = response.headers.get("retry-after", "")
    if text.isascii() and text.isdigit():
        return float(text[:12])
    until, now = _parse_http_date(text), _parse_http_date(response.headers.get("date", ""))
    return 0.0 if until is None or now is None else max(0.0, until - now)
