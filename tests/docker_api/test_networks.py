"""Requests for networks."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.docker_api.network_json import gateway_warnings, network_json, read_network
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.objects import Network
from swarm.runtime.errors import SwarmError


@pytest.mark.parametrize(
    ("sent", "text"),
    [
        ({"Name": "a", "Driver": "bridge"}, "Driver: networks of the cluster have the driver overlay"),
        ({"Name": "a", "ConfigOnly": True}, "ConfigOnly: this setting is not supported here"),
        (
            {"Name": "a", "IPAM": {"Config": [{"Subnet": "fd00::/64"}, {"Subnet": "fd01::/64"}]}},
            "IPAM.Config: a network has one IPv6 subnet, not fd00::/64 and fd01::/64",
        ),
        ({"Name": "a", "Options": {"secure": ""}}, "Options: secure is not supported here"),
        *(
            ({"Name": "a", "IPAM": {"Config": [config]}}, f"IPAM.Config[0].{text}")
            for config, text in (
                ({"Gateway": "10.0.0.1"}, "Gateway: 10.0.0.1 is not an address of the subnet that goes with it"),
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
def test_a_network_that_the_cluster_cannot_make_is_refused(sent: dict[str, Any], text: str) -> None:
    with pytest.raises(SwarmError) as refused:
        read_network(sent)
    assert refused.value.text.startswith(text)


def test_a_network_has_the_options_that_the_cluster_knows() -> None:
    sent = {
        "Name": "back",
        "Driver": "overlay",
        "IPAM": {"Driver": "default", "Options": {}, "Config": [{"Subnet": "10.9.0.0/16"}]},
        "Internal": True,
        "Options": {"com.docker.network.driver.mtu": "1400", "encrypted": ""},
        "ConfigFrom": {"Network": ""},
    }
    assert read_network(sent) == NetworkSpec("back", "10.9.0.0/16", is_internal=True, mtu=1400, is_encrypted=True)


def test_a_network_with_ipv6_has_two_subnets() -> None:
    configs = [{"Subnet": "fd00::/64"}, {"Subnet": "10.9.0.0/16"}]
    read = read_network({"Name": "back", "EnableIPv6": True, "IPAM": {"Config": configs}})
    assert read == NetworkSpec("back", "10.9.0.0/16", has_ipv6=True, subnet_ipv6="fd00::/64")
    shown = network_json(Network("back", 1, "10.9.0.0/16", subnet_ipv6="fd00::/64"))
    assert shown["EnableIPv6"]
    assert shown["IPAM"]["Config"] == [{**configs[1], "Gateway": "10.9.0.1"}, {**configs[0], "Gateway": "fd00::1"}]


def test_a_chosen_gateway_is_shown_again_and_has_a_warning() -> None:
    """Ansible creates the network again when it differs."""
    config = {"Subnet": "10.50.0.0/24", "Gateway": "10.50.0.1"}
    body = {"Name": "x", "IPAM": {"Config": [config]}}
    read = read_network(body)
    assert network_json(Network(read.name, 1, read.subnet))["IPAM"]["Config"] == [config]
    (warning,) = gateway_warnings(body)
    assert warning.startswith("gateway 10.50.0.1 has no effect") and not gateway_warnings({"Name": "x"})
