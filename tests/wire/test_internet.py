"""Tests the HTTP client and the resolver of the `Internet` port. The servers are on loopback, and DNS is replaced."""

from __future__ import annotations

import errno
import socket
import ssl
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.ports.clock import wall_seconds
from swarm.ports.network.internet import InternetError, InternetRequest, InternetResponse, NoRouteError
from swarm.testing.doubles.certificate_signer import CertificateSigner, make_test_key
from swarm.wire import trust_store
from swarm.wire.internet import SystemInternet, _make_context

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n"
HTTP, HTTPS = (InternetRequest("GET", f"{scheme}://ca.test:PORT/path?query") for scheme in ("http", "https"))
SIGNER = CertificateSigner(wall_seconds())


@pytest.fixture(autouse=True)
def loopback_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolve `ca.test` to 127.0.0.1, and nothing else."""

    def look_up(host: str | bytes, port: int | None, *arguments: int, **keywords: int) -> list[object]:
        name = host.decode() if isinstance(host, bytes) else host
        if name not in ("ca.test", "127.0.0.1"):
            raise socket.gaierror(socket.EAI_AGAIN if name == "broken.test" else socket.EAI_NONAME, "no address")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port or 0))]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    _make_context.cache_clear()


@pytest.fixture
def tls(tmp_path: Path) -> ssl.SSLContext:
    key, context = make_test_key(1), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "server.pem").write_text(SIGNER.issue_for_key(["ca.test"], key, wall_seconds() - 60, 3600) + key)
    context.load_cert_chain(tmp_path / "server.pem")
    return context


def exchange(
    request: InternetRequest, reply: bytes, tls: ssl.SSLContext | None = None
) -> tuple[bytes, InternetResponse]:
    """Send the request to a server that answers with `reply`. Return the bytes that it received, and the response."""
    received: list[bytes] = []

    async def serve(connection: trio.SocketStream) -> None:
        stream = connection if tls is None else trio.SSLStream(connection, tls, server_side=True, https_compatible=True)
        with suppress(trio.BrokenResourceError):
            received.append(bytes(await stream.receive_some()))
            await stream.send_all(reply)

    async def run() -> InternetResponse | InternetError:
        async with trio.open_nursery() as nursery:
            (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
            url = request.url.replace("PORT", str(listener.socket.getsockname()[1]))
            try:
                return await SystemInternet().send(evolve(request, url=url))
            except InternetError as error:
                return error
            finally:
                nursery.cancel_scope.cancel()

    if isinstance(result := trio.run(run), InternetError):
        raise result
    return received[0], result


def test_post_has_the_headers_that_a_public_ca_requires(tls: ssl.SSLContext) -> None:
    request = evolve(HTTPS, method="POST", body=b"{}", content_type="application/jose+json", roots=SIGNER.root)
    sent, response = exchange(request, CHUNKED, tls)
    assert sent.startswith(b"POST /path?query ") and response.body == b"abcd"
    for header in (
        "User-Agent: swarm/",
        "Accept-Encoding: identity",
        "Content-Length: 2",
        "Content-Type: application/jose",
    ):
        assert f"\r\n{header}".encode() in sent


def test_response_to_head_has_no_body() -> None:
    _, response = exchange(
        evolve(HTTP, method="HEAD"), b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\nReplay-Nonce: n\r\n\r\n"
    )
    assert (response.headers["replay-nonce"], response.body) == ("n", b"")


def test_request_to_an_address_verifies_no_certificate_and_is_cut_off(tls: ssl.SSLContext) -> None:
    request = InternetRequest("GET", "https://shop.test:PORT", address="127.0.0.1", body_bytes_max=3)
    assert exchange(request, CHUNKED, tls)[1].body == b"abc"


def test_trust_store_is_found_where_openssl_does_not_look(
    tls: ssl.SSLContext, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bundle, paths = tmp_path / "bundle.pem", ssl.get_default_verify_paths()._replace(cafile=None)
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setattr(trust_store, "BUNDLE_PATHS", (str(tmp_path / "missing.pem"), str(bundle)))
    for name in (paths.openssl_cafile_env, paths.openssl_capath_env):
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(InternetError, match="not trusted"):
        exchange(HTTPS, CHUNKED, tls)
    bundle.write_text(SIGNER.root)
    assert exchange(HTTPS, CHUNKED, tls)[1].status == 200
    monkeypatch.setenv(paths.openssl_capath_env, str(tmp_path / "chosen"))
    _make_context.cache_clear()
    with pytest.raises(InternetError, match="not trusted"):
        exchange(HTTPS, CHUNKED, tls)


@pytest.mark.parametrize(
    ("url", "text"),
    [
        (HTTP.url, "it did not send a valid HTTP response"),
        (HTTPS.url, "the TLS handshake failed"),
        ("http://missing.test/", "its host name cannot be resolved"),
        ("http://ca.test:port/", "its URL is invalid"),
    ],
)
def test_error_quotes_nothing_from_the_server(url: str, text: str) -> None:
    with pytest.raises(InternetError, match=f"^{text}$"):
        exchange(InternetRequest("GET", url), b"canary\r\n\r\n")


def test_missing_route_is_told_from_a_closed_port(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(host: str, port: int) -> None:
        raise OSError("all attempts failed") from ExceptionGroup("", [OSError(errno.ENETUNREACH, "")])

    monkeypatch.setattr(trio, "open_tcp_stream", fail)
    with pytest.raises(NoRouteError):
        exchange(HTTP, b"")


def test_missing_host_is_told_from_a_failed_lookup() -> None:
    assert [trio.run(SystemInternet().resolve, host) for host in ("ca.test", "missing.test")] == [("127.0.0.1",), ()]
    with pytest.raises(InternetError, match="lookup failed"):
        trio.run(SystemInternet().resolve, "broken.test")
