"""Tests the summary of a host's routes."""

from __future__ import annotations

from ipaddress import IPv4Network

from swarm.ports.network.host_network import ROUTES_MAX, summarize_routes
from swarm.ports.network.links import IpRoute


def test_routes_of_cluster_networks_and_default_routes_are_left_out() -> None:
    routes = {"10.64.0.0/16": "swarm-1", "0.0.0.0/1": "tun0", "127.0.0.0/8": "lo", "10.66.8.0/24": "eth1"}
    routes["10.66.8.1/32"] = "eth1"
    assert summarize_routes([IpRoute(to, device, True) for to, device in routes.items()]) == ("10.66.8.0/24",)


def test_many_routes_are_merged_but_all_stay_covered() -> None:
    routes = [IpRoute(f"10.{64 + number % 3}.{number}.0/25", "eth1", False) for number in range(200)]
    summary = [IPv4Network(subnet) for subnet in summarize_routes(routes)]
    assert len(summary) <= ROUTES_MAX
    assert all(any(IPv4Network(route.to).subnet_of(subnet) for subnet in summary) for route in routes)
