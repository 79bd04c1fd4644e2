"""Posts to a webhook: a server outside the cluster, whose URL is a credential.

The server's certificate is verified against the host's trusted CAs, and the node's own certificate is never presented.
Redirects are not followed, and the response body is not read. Exceptions from the libraries quote host names and
response bytes, so failures are reported in fixed phrases.
"""

from __future__ import annotations

import os
import socket
import ssl
from base64 import b64encode
from urllib.parse import unquote_to_bytes, urlsplit

import trio

import swarm
from swarm.http.client import HttpClientError, fetch
from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.alerts.payload import WebhookRequest
from swarm.ports import threads
from swarm.wire.trust_store import create_verifying_context

WEBHOOK_TIMEOUT_S = 10.0
"""Seconds to wait for the response's status, including name resolution and the TLS handshake."""
_HOSTNAME_MISMATCH_CODES = (62, 64)
"""OpenSSL's verification errors for a certificate of another host name or IP address. Their messages name the host."""


async def post_webhook(url: str, request: WebhookRequest) -> WebhookResponse:
    """Send one POST request, and return its status or the reason for its failure. A user and password in the URL are
    sent with HTTP basic authentication.
    """
    with trio.move_on_after(WEBHOOK_TIMEOUT_S):
        try:
            return await _send_request(url, request)
        except (OSError, trio.BrokenResourceError, HttpClientError) as error:
            return WebhookResponse(error=_describe_error(error))
    return WebhookResponse(error=f"the receiver did not respond within {WEBHOOK_TIMEOUT_S:g} s")


async def _send_request(url: str, request: WebhookRequest) -> WebhookResponse:
    parts = urlsplit(url)
    host, is_https = parts.hostname or "", parts.scheme == "https"
    headers = (*request.headers, ("User-Agent", f"swarm/{swarm.__version__}"))
    if parts.username is not None:
        login = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
        headers = (*headers, ("Authorization", f"Basic {b64encode(login).decode()}"))
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    # Loading the trusted CAs blocks for tens of milliseconds.
    context = await threads.run_sync(create_verifying_context, abandon_on_cancel=True) if is_https else None
    async with await trio.open_tcp_stream(host, parts.port or (443 if is_https else 80)) as connection:
        stream: trio.abc.Stream = connection
        if context is not None:
            stream = tls = trio.SSLStream(connection, context, server_hostname=host, https_compatible=True)
            await tls.do_handshake()
        response = await fetch(stream, "POST", target, headers, request.body, host=parts.netloc.rpartition("@")[2])
        retry_after = next((value for name, value in response.headers if name == "retry-after"), "")
        return WebhookResponse(response.status, retry_after=retry_after)


def _describe_error(error: Exception) -> str:
    if isinstance(error, socket.gaierror):
        return "the receiver's host name cannot be resolved"
    if isinstance(error, HttpClientError):
        return "the receiver did not send a valid HTTP response"
    cause: BaseException = error.__cause__ or error
    while isinstance(cause, BaseExceptionGroup):  # one exception for each address of the host
        cause = cause.exceptions[0]
    if isinstance(cause, ssl.SSLCertVerificationError):
        reason = "it is for another host" if cause.verify_code in _HOSTNAME_MISMATCH_CODES else cause.verify_message
        return f"the receiver's TLS certificate is not trusted: {reason}"
    if isinstance(error, trio.BrokenResourceError):
        return "the TLS handshake with the receiver failed"
    reason = f": {os.strerror(cause.errno)}" if isinstance(cause, OSError) and cause.errno else ""
    return f"cannot connect to the receiver{reason}"
