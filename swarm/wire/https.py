"""Posts one request to an HTTPS server whose certificate the cluster's root signed."""

from __future__ import annotations

import ssl
from urllib.parse import urlsplit

import trio

from swarm.ca.credentials import Credentials
from swarm.http.client import BadAnswer, fetch, read
from swarm.wire.websocket.tls import make_client_context

TIMEOUT_S = 5.0
ANSWER_BYTES_MAX = 256 * 1024


class HttpsError(Exception):
    """The server could not be asked. The text says why."""


async def post(url: str, body: bytes, credentials: Credentials) -> bytes:
    """The answer to a JSON document. `credentials` has the trusted roots, and the certificate that is shown if the server
    asks for one.

    Raises `HttpsError`, after `TIMEOUT_S` at the latest.
    """
    parts = urlsplit(url)
    host = parts.hostname or ""
    context = make_client_context(credentials, anonymous=not credentials.certificate_pem)
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # this server is not ours
    context.check_hostname = True
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    headers = (("Content-Type", "application/json"),)
    try:
        with trio.fail_after(TIMEOUT_S):
            raw = await trio.open_tcp_stream(host, parts.port or 443)
            stream = trio.SSLStream(raw, context, server_hostname=host, https_compatible=True)
            response = await fetch(stream, "POST", target, headers, body, host=parts.netloc)
            return await read(response, ANSWER_BYTES_MAX)
    except trio.TooSlowError:
        raise HttpsError(f"no answer within {TIMEOUT_S:g} s") from None
    except (OSError, BadAnswer) as error:
        raise HttpsError(str(error)) from None
