"""Tests parsing and formatting of `host:port` addresses."""

from __future__ import annotations

import pytest

from swarm.wire.addresses import join_address, parse_web_address, split_address


@pytest.mark.parametrize("text", ["10.0.0.5:4242", "manager.example:0", "[fd00::5]:65535"])
def test_address_round_trips(text: str) -> None:
    host, port = split_address(text)
    assert join_address(host, port) == text and "[" not in host


@pytest.mark.parametrize("text", ["", "host", ":4242", "host:", "host:http", "host:65536", "host:-1", "fd00::5:4242"])
def test_invalid_address_error_includes_example(text: str) -> None:
    with pytest.raises(ValueError, match=r"is not an address: .*, as in .*\[fd00::5\]:4242"):
        split_address(text)


@pytest.mark.parametrize(
    ("text", "address"),
    [("8080", "127.0.0.1:8080"), ("0.0.0.0:80", "0.0.0.0:80"), ("[::1]:65535", "[::1]:65535"), ("here:1", "here:1")],
)
def test_web_address_defaults_to_loopback_host(text: str, address: str) -> None:
    assert parse_web_address(text) == address


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("0", "'0' has no port: choose a port from 1 to 65535"),
        ("here:0", "'here:0' has no port"),
        ("65536", "is not an address"),
        ("here", "is not an address"),
        ("\u0663", "is not an address"),  # a Unicode digit that is not an ASCII digit
    ],
)
def test_web_address_requires_valid_nonzero_port(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        parse_web_address(text)
