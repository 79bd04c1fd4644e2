"""Sends a POST request to an HTTPS server whose certificate is signed by the cluster's root CA."""

from __future__ import annotations

import ssl
from urllib.parse import urlsplit

import trio

from swarm.ca.credentials import Credentials
from swarm.http.client import HttpClientError, fetch, read_body
from swarm.wire.websocket.tls import make_client_context

REQUEST_TIMEOUT_S = 5.0
RESPONSE_BYTES_MAX = 256 * 1024


class HttpsError(Exception):
    """The HTTPS request failed. The message gives the reason."""


async def post_json(url: str, body: bytes, credentials: Credentials) -> bytes:
    """POST a JSON document and return the response body.

    `credentials` holds the trusted roots, and the client certificate to present if the server requests one. Raises
    `HttpsError` on failure, after at most `REQUEST_TIMEOUT_S`.
    """
    parts = urlsplit(url)
    host = parts.hostname or ""
    context = make_client_context(credentials, anonymous=not credentials.certificate_pem)
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # a third-party server may not support TLS 1.3
    context.check_hostname = True
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    headers = (("Content-Type", "application/json"),)
    try:
        with trio.fail_after(REQUEST_TIMEOUT_S):
            raw = await trio.open_tcp_stream(host, parts.port or 443)
            stream = trio.SSLStream(raw, context, server_hostname=host, https_compatible=True)
            response = await fetch(stream, "POST", target, headers, body, host=parts.netloc)
            return await read_body(response, RESPONSE_BYTES_MAX)
    except trio.TooSlowError:
        raise HttpsError(f"the server did not respond within {REQUEST_TIMEOUT_S:g} s") from None
    except (OSError, HttpClientError) as error:
        raise HttpsError(str(error)) from None
