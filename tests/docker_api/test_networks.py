"""Tests for network requests in the Docker API."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.docker_api.network_json import list_gateway_warnings, parse_network_spec, render_network
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.objects import Network
from swarm.runtime.errors import SwarmError


@pytest.mark.parametrize(
    ("sent", "text"),
    [
        ({"Name": "a", "Driver": "bridge"}, "Driver: cluster networks must use the overlay driver"),
        ({"Name": "a", "ConfigOnly": True}, "ConfigOnly: this setting is not supported here"),
        (
            {"Name": "a", "IPAM": {"Config": [{"Subnet": "fd00::/64"}, {"Subnet": "fd01::/64"}]}},
            "IPAM.Config: a network can have only one IPv6 subnet, but got fd00::/64 and fd01::/64",
        ),
        ({"Name": "a", "Options": {"secure": ""}}, "Options: secure is not supported here"),
        *(
            ({"Name": "a", "IPAM": {"Config": [config]}}, f"IPAM.Config[0].{text}")
            for config, text in (
                ({"Gateway": "10.0.0.1"}, "Gateway: 10.0.0.1 is not an address of the subnet in the same IPAM config"),
                (
                    {"Subnet": "10.1.0.0/24", "Gateway": "10.0.0.1"},
                    "Gateway: 10.0.0.1 is not an address of the subnet 10",
                ),
                ({"Subnet": "10.1.0.0/24", "Gateway": "me"}, "Gateway: me is not an address"),
                ({"Subnet": "10.1.0.0/24", "IPRange": "10.1.0.0/25"}, "IPRange: this setting"),
                (
                    {"Subnet": "10.1.0.0/24", "AuxiliaryAddresses": {"x": "10.1.0.9"}},
                    "AuxiliaryAddresses.x: this setting",
                ),
            )
        ),
        ({"Name": "a", "Ingress": True}, "Ingress: this setting"),
        ({"Name": "a", "ConfigFrom": {"Network": "b"}}, "ConfigFrom.Network: this setting"),
    ],
)
def test_unsupported_network_settings_are_rejected(sent: dict[str, Any], text: str) -> None:
    with pytest.raises(SwarmError) as refused:
        parse_network_spec(sent)
    assert refused.value.text.startswith(text)


def test_supported_network_options_are_parsed() -> None:
    sent = {
        "Name": "back",
        "Driver": "overlay",
        "IPAM": {"Driver": "default", "Options": {}, "Config": [{"Subnet": "10.9.0.0/16"}]},
        "Internal": True,
        "Options": {"com.docker.network.driver.mtu": "1400", "encrypted": ""},
        "ConfigFrom": {"Network": ""},
    }
    assert parse_network_spec(sent) == NetworkSpec("back", "10.9.0.0/16", is_internal=True, mtu=1400, is_encrypted=True)


def test_a_network_with_ipv6_has_two_subnets() -> None:
    configs = [{"Subnet": "fd00::/64"}, {"Subnet": "10.9.0.0/16"}]
    read = parse_network_spec({"Name": "back", "EnableIPv6": True, "IPAM": {"Config": configs}})
    assert read == NetworkSpec("back", "10.9.0.0/16", has_ipv6=True, subnet_ipv6="fd00::/64")
    shown = render_network(Network("back", 1, "10.9.0.0/16", subnet_ipv6="fd00::/64"))
    assert shown["EnableIPv6"]
    assert shown["IPAM"]["Config"] == [{**configs[1], "Gateway": "10.9.0.1"}, {**configs[0], "Gateway": "fd00::1"}]


def test_requested_gateway_is_echoed_back_with_a_warning() -> None:
    """Ansible recreates the network if the reported gateway differs from the requested one."""
    config = {"Subnet": "10.50.0.0/24", "Gateway": "10.50.0.1"}
    body = {"Name": "x", "IPAM": {"Config": [config]}}
    read = parse_network_spec(body)
    assert render_network(Network(read.name, 1, read.subnet))["IPAM"]["Config"] == [config]
    (warning,) = list_gateway_warnings(body)
    assert warning.startswith("gateway 10.50.0.1 has no effect") and not list_gateway_warnings({"Name": "x"})
