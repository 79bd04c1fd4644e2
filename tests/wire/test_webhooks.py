"""Tests the webhook client against servers on loopback."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.alerts.payload import WebhookRequest, build_test_request
from swarm.wire import webhooks
from swarm.wire.internet import SystemInternet

REQUEST = build_test_request("cluster", "ops")
ACCEPTED = b"HTTP/1.1 204 No Content\r\n\r\n"


async def post_webhook(url: str, request: WebhookRequest) -> WebhookResponse:
    return await webhooks.post_webhook(SystemInternet(), url, request)


@asynccontextmanager
async def open_receiver(response: bytes, tls: ssl.SSLContext | None = None) -> AsyncIterator[tuple[int, list[bytes]]]:
    """Serve one fixed response and keep the connection open. Yield the port and the requests received."""
    requests: list[bytes] = []

    async def respond(connection: trio.SocketStream) -> None:
        stream: trio.abc.Stream = connection if tls is None else trio.SSLStream(connection, tls, server_side=True)
        with suppress(trio.BrokenResourceError):
            data = b""
            while not data.endswith(REQUEST.body) and (chunk := await stream.receive_some()):
                data += chunk
            requests.append(data)
            await stream.send_all(response)
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, respond, 0, host="127.0.0.1"))
        yield listener.socket.getsockname()[1], requests
        nursery.cancel_scope.cancel()


def make_server_context(pem_file: Path) -> ssl.SSLContext:
    """Write a self-signed certificate for `localhost` and its key to the file, and return a context that presents it."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "localhost")])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    pem_file.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(pem) + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem_file)
    return context


def test_login_is_sent_as_basic_authentication_and_redirect_is_not_followed() -> None:
    async def scenario() -> None:
        async with open_receiver(b"HTTP/1.1 307 Moved\r\nLocation: /other\r\n\r\n") as (port, requests):
            assert await post_webhook(f"http://u:p%40@127.0.0.1:{port}/hook?a=1", REQUEST) == WebhookResponse(307)
        (request,) = requests
        assert request.startswith(f"POST /hook?a=1 HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n".encode())
        assert b"Authorization: Basic dTpwQA==\r\n" in request

    trio.run(scenario)


def test_retry_after_header_is_returned() -> None:
    async def scenario() -> None:
        async with open_receiver(b"HTTP/1.1 429 Too Many Requests\r\nRetry-After: 30\r\n\r\n") as (port, _):
            assert await post_webhook(f"http://127.0.0.1:{port}/", REQUEST) == WebhookResponse(429, retry_after="30")

    trio.run(scenario)


def test_certificate_must_be_trusted_and_match_the_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with open_receiver(ACCEPTED, make_server_context(tmp_path / "server.pem")) as (port, requests):
            untrusted = await post_webhook(f"https://localhost:{port}/", REQUEST)
            assert untrusted.error.startswith("the receiver's TLS certificate is not trusted: self")
            monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "server.pem"))
            mismatch = await post_webhook(f"https://127.0.0.1:{port}/", REQUEST)
            assert mismatch.error == "the receiver's TLS certificate is not trusted: it is for another host"
            assert requests == []
            assert await post_webhook(f"https://localhost:{port}/", REQUEST) == WebhookResponse(204)

    trio.run(scenario)


def test_errors_repeat_neither_the_url_nor_the_response(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with open_receiver(b"no such page: /canary\r\n\r\n") as (port, _):
            garbled = await post_webhook(f"http://127.0.0.1:{port}/canary", REQUEST)
        assert garbled.error == "the receiver did not send a valid HTTP response"
        with trio.socket.socket() as closed_port:
            await closed_port.bind(("127.0.0.1", 0))
            refused = await post_webhook(f"http://127.0.0.1:{closed_port.getsockname()[1]}/canary", REQUEST)
        assert refused.error == "cannot connect to the receiver: Connection refused"
        monkeypatch.setattr(webhooks, "WEBHOOK_TIMEOUT_S", 0.05)
        async with open_receiver(b"") as (port, _):
            silent = await post_webhook(f"http://127.0.0.1:{port}/canary", REQUEST)
        assert silent.error == "the receiver did not respond within 0.05 s"

    trio.run(scenario)
