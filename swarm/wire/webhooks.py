"""Posts to a webhook through the `Internet` port. A webhook is a server whose URL is a credential.

The response body is not read, and failures are reported in fixed phrases that contain no part of the URL.
"""

from __future__ import annotations

from base64 import b64encode
from urllib.parse import unquote_to_bytes, urlsplit

import trio

from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.alerts.payload import WebhookRequest
from swarm.ports.network.internet import Internet, InternetError, InternetFailure, InternetRequest

WEBHOOK_TIMEOUT_S = 10.0
"""Seconds to wait for the response's status, including name resolution and the TLS handshake."""
_FAILURE_PHRASES = {
    InternetFailure.URL: "the receiver's URL is invalid",
    InternetFailure.LOOKUP: "the receiver's host name cannot be resolved",
    InternetFailure.CONNECTION: "cannot connect to the receiver{reason}",
    InternetFailure.HANDSHAKE: "the TLS handshake with the receiver failed",
    InternetFailure.CERTIFICATE: "the receiver's TLS certificate is not trusted{reason}",
    InternetFailure.RESPONSE: "the receiver did not send a valid HTTP response",
}


async def post_webhook(internet: Internet, url: str, request: WebhookRequest) -> WebhookResponse:
    """Send one POST request, and return its status or the reason for its failure. A user and password in the URL are
    sent with HTTP basic authentication.
    """
    parts, headers = urlsplit(url), request.headers
    if parts.username is not None:
        login = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
        headers = (*headers, ("Authorization", f"Basic {b64encode(login).decode()}"))
    post = InternetRequest("POST", url, request.body, headers=headers, body_bytes_max=0)
    try:
        with trio.fail_after(WEBHOOK_TIMEOUT_S):
            response = await internet.send(post)
    except trio.TooSlowError:
        return WebhookResponse(error=f"the receiver did not respond within {WEBHOOK_TIMEOUT_S:g} s")
    except InternetError as error:
        reason = f": {error.reason}" if error.reason else ""
        return WebhookResponse(error=_FAILURE_PHRASES[error.failure].format(reason=reason))
    return WebhookResponse(response.status, retry_after=response.headers.get("retry-after", ""))
