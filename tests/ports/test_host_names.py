"""Tests the resolution of host names to addresses."""

from __future__ import annotations

import pytest

from swarm.ports.network.host_names import resolve_host


@pytest.mark.parametrize("host", ["10.0.0.7", "fd00::5", "127.0.0.1"])
async def test_ip_address_resolves_to_itself(host: str) -> None:
    assert await resolve_host(host) == host


async def test_known_name_resolves_and_unknown_name_yields_empty_string() -> None:
    assert await resolve_host("localhost") == "127.0.0.1"
    assert await resolve_host("no-such-machine.invalid") == ""
