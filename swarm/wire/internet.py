"""Implements the `Internet` port with the host's resolver and sockets. It follows no redirects and uses no proxy."""

from __future__ import annotations

import errno
import os
import socket
import ssl
from contextlib import aclosing
from functools import lru_cache
from urllib.parse import urlsplit

import trio

import swarm
from swarm.http.client import HttpClientError, fetch
from swarm.http.values import Headers, Response
from swarm.ports import threads
from swarm.ports.network.internet import InternetError, InternetFailure, InternetRequest, InternetResponse, NoRouteError
from swarm.wire.trust_store import create_verifying_context
from swarm.wire.websocket.tls import make_client_context

LOOKUPS_MAX = 64
"""The maximum number of concurrent lookups. Lookups that hang must not use up the threads of the rest of the daemon."""
TRUST_STORE_TTL_S = 600.0
"""Seconds after which the host's trusted CAs are loaded again, so that updating them needs no restart."""
_HOSTNAME_MISMATCH_CODES = (62, 64)
"""OpenSSL's verification errors for a certificate of another host name or IP address. Their messages name the host."""
_NO_ADDRESS_ERRORS = {socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)}
_NO_ROUTE_ERRORS = (errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class SystemInternet:
    """The host's access to DNS and to HTTP servers."""

    def __init__(self) -> None:
        self._lookups = trio.CapacityLimiter(LOOKUPS_MAX)

    async def resolve(self, host: str) -> tuple[str, ...]:
        def look_up() -> tuple[str, ...]:
            return tuple({str(entry[4][0]) for entry in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)})

        try:
            return await threads.run_sync(look_up, abandon_on_cancel=True, limiter=self._lookups)
        except (OSError, UnicodeError) as error:
            if isinstance(error, UnicodeError) or error.errno in _NO_ADDRESS_ERRORS:
                return ()
            raise InternetError("the DNS lookup failed", InternetFailure.LOOKUP) from None

    async def send(self, request: InternetRequest) -> InternetResponse:
        try:
            return await _send_request(request)
        except (OSError, ValueError, trio.BrokenResourceError, HttpClientError) as error:
            converted = _convert_error(error)
            if converted.failure is InternetFailure.CERTIFICATE:
                _make_context.cache_clear()  # the operator may install the missing CA and try again at once
            raise converted from None


async def _send_request(request: InternetRequest) -> InternetResponse:
    parts = urlsplit(request.url)
    host, is_https = parts.hostname or "", parts.scheme == "https"
    headers: Headers = (*request.headers, ("User-Agent", f"swarm/{swarm.__version__}"), ("Accept-Encoding", "identity"))
    if request.content_type:
        headers = (*headers, ("Content-Type", request.content_type))
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    context = await _load_context(request) if is_https else None
    port = parts.port or (443 if is_https else 80)
    async with await trio.open_tcp_stream(request.address or host, port) as connection:
        stream: trio.abc.Stream = connection
        if context is not None:
            stream = tls = trio.SSLStream(connection, context, server_hostname=host, https_compatible=True)
            await tls.do_handshake()
        response = await fetch(stream, request.method, target, headers, request.body, parts.netloc.rpartition("@")[2])
        body = await _read_body_prefix(response, request.body_bytes_max) if request.body_bytes_max else b""
    return InternetResponse(response.status, dict(response.headers), body)


async def _load_context(request: InternetRequest) -> ssl.SSLContext:
    if request.credentials is not None:
        context = make_client_context(request.credentials, anonymous=not request.credentials.certificate_pem)
        context.minimum_version = ssl.TLSVersion.TLSv1_2  # a third-party server may not support TLS 1.3
        context.check_hostname = True
        return context
    # Loading the host's trusted CAs blocks for tens of milliseconds.
    period = trio.current_time() // TRUST_STORE_TTL_S
    return await threads.run_sync(_make_context, request.roots, not request.address, period, abandon_on_cancel=True)


@lru_cache(maxsize=4)
def _make_context(roots: str, verifies: bool, period: float) -> ssl.SSLContext:
    """Return a cached TLS client context. `period` is used only as part of the cache key: the caller changes it every
    `TRUST_STORE_TTL_S` seconds, so that the trusted CAs are reloaded.
    """
    if verifies:
        return ssl.create_default_context(cadata=roots) if roots else create_verifying_context()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


async def _read_body_prefix(response: Response, bytes_max: int) -> bytes:
    assert not isinstance(response.body, bytes), "the client returns a streamed body"
    body = bytearray()
    async with aclosing(response.body) as parts:
        async for part in parts:
            body += part
            if len(body) >= bytes_max:
                break
    return bytes(body[:bytes_max])


def _convert_error(error: Exception) -> InternetError:
    """Return an error with a fixed phrase, because the libraries' messages quote bytes of the response."""
    if isinstance(error, socket.gaierror):
        return InternetError("its host name cannot be resolved", InternetFailure.LOOKUP)
    if isinstance(error, HttpClientError):
        # With TLS 1.3, a server's rejection of the client certificate arrives in place of the response.
        tls_error = error.__context__ and error.__context__.__cause__
        if isinstance(tls_error, ssl.SSLError) and "ALERT" in (tls_error.reason or ""):
            return InternetError("the TLS handshake failed", InternetFailure.HANDSHAKE, tls_error.reason)
        return InternetError("it did not send a valid HTTP response", InternetFailure.RESPONSE)
    if isinstance(error, ValueError):
        return InternetError("its URL is invalid", InternetFailure.URL)
    cause: BaseException = error.__cause__ or error
    while isinstance(cause, BaseExceptionGroup):  # one exception for each address of the host
        cause = cause.exceptions[0]
    if isinstance(cause, ssl.SSLCertVerificationError):
        reason = "it is for another host" if cause.verify_code in _HOSTNAME_MISMATCH_CODES else cause.verify_message
        return InternetError(f"its TLS certificate is not trusted ({reason})", InternetFailure.CERTIFICATE, reason)
    if isinstance(cause, ssl.SSLError) or isinstance(error, trio.BrokenResourceError):
        return InternetError("the TLS handshake failed", InternetFailure.HANDSHAKE, getattr(cause, "reason", "") or "")
    number = cause.errno if isinstance(cause, OSError) else None
    kind, reason = NoRouteError if number in _NO_ROUTE_ERRORS else InternetError, os.strerror(number) if number else ""
    return kind(reason.lower() or "the connection failed", InternetFailure.CONNECTION, reason)
