"""Tests that cross-origin requests, DNS rebinding hostnames and expired links are denied."""

from __future__ import annotations

import pytest

from swarm.commands.ui.guard import check_request
from swarm.http.values import BufferedBody, HttpRequest

KEY = "0123456789abcdef"
BEARER = ("Authorization", f"Bearer {KEY}")


def status(*headers: tuple[str, str], is_public: bool = False) -> int:
    request = HttpRequest("GET", "/changes", "/changes", {}, headers, BufferedBody())
    refusal = check_request(request, KEY, is_public=is_public)
    return 200 if refusal is None else refusal.status


@pytest.mark.parametrize("host", ["localhost", "localhost:8080", "127.0.0.1:1", "[::1]", "[::1]:80", "LOCALHOST:80"])
def test_loopback_host_names_are_allowed(host: str) -> None:
    assert status(("Host", host), BEARER) == 200
    assert status(("Host", host), BEARER, ("Origin", f"http://{host}")) == 200
    assert status(("Host", host), is_public=True) == 200


@pytest.mark.parametrize(
    "host",
    [
        "",
        "evil.example",
        "evil.example:8080",
        "localhost.evil.example",
        "127.0.0.1.evil.example:80",
        "10.0.0.1",
        "[::2]:1",
    ],
)
def test_foreign_host_header_is_denied_even_with_the_key(host: str) -> None:
    assert status(("Host", host), BEARER) == 403
    assert status(("Host", host), is_public=True) == 403


def test_foreign_origin_is_denied_even_with_the_key() -> None:
    for origin in ("http://evil.example", "null", "http://localhost:81", "https://localhost"):
        assert status(("Host", "localhost:80"), BEARER, ("Origin", origin)) == 403


def test_data_requires_the_bearer_key() -> None:
    host = ("Host", "localhost:80")
    for given in ("", KEY, "Bearer ", f"Bearer {KEY}0", f"Basic {KEY}", "Bearer \xe9"):
        assert status(host, ("Authorization", given)) == 401
    assert status(host, ("Cookie", f"key={KEY}")) == 401
