"""Builds a tree of each supported Debian release, with its own Docker Engine, `nft`, `iptables`, `ip` and firewalls."""

from __future__ import annotations

from pathlib import Path

from tests.lab.trees import bootstrap, derive_tree

_PACKAGES = (
    "docker.io haproxy iptables nftables iproute2 wireguard-tools python3 ca-certificates procps ufw firewalld dbus"
)
SUITES = {
    "bullseye": "",
    "bookworm": "wireguard-go",
    "trixie": "wireguard-go docker-cli",
    "sid": "wireguard-go docker-cli",
}
"""The releases, with the packages that not all of them have."""


def build_suite_tree(suite: str) -> Path:
    """Return the tree of a release. It does not have swarm, so a change of the source code does not outdate it."""
    return derive_tree(f"firewalls-{suite}", bootstrap(suite), f"{_PACKAGES} {SUITES[suite]}")
