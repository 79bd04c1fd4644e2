"""Tests the port arguments of `swarm port-forward`."""

from __future__ import annotations

import pytest

from swarm.commands.exec.port_forward import PortMapping, parse_port_mapping


@pytest.mark.parametrize(
    ("text", "local", "remote"), [("80", 80, 80), ("8080:80", 8080, 80), (":80", 0, 80), ("0:65535/tcp", 0, 65535)]
)
def test_port_mapping_is_parsed(text: str, local: int, remote: int) -> None:
    assert parse_port_mapping(text) == PortMapping(local, remote)


@pytest.mark.parametrize("text", ["", "0", "80:", "65536", "65536:80", "53/udp", "1:db:80", "-1", "http"])
def test_invalid_port_mapping_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"not valid|only TCP"):
        parse_port_mapping(text)
