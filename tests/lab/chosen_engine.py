"""Lets a run replace the Docker Engine of every lab machine and namespace, to test a version that Debian lacks.

SWARM_LAB_ENGINE names a directory with `dockerd`. Its other programs, such as `containerd`, also come before the
installed ones, but only for the engine: a new server still has no Docker until set-up has installed the package.
A lab machine sees the directory as /run/engine.
SWARM_LAB_FIREWALL is the engine's `firewall-backend`, which needs version 29.
"""

from __future__ import annotations

import os
from pathlib import Path

from tests.lab.network import Space

DIRECTORY = Path(os.environ["SWARM_LAB_ENGINE"]).absolute() if os.environ.get("SWARM_LAB_ENGINE") else None
FIREWALL = os.environ.get("SWARM_LAB_FIREWALL", "")
OPTIONS = [f"--firewall-backend={FIREWALL}"] if FIREWALL else []

if DIRECTORY and not (DIRECTORY / "dockerd").is_file():
    raise ValueError(f"SWARM_LAB_ENGINE must be a directory with the program dockerd, but {DIRECTORY} has none")
if FIREWALL not in ("", "iptables", "nftables"):
    raise ValueError(f"SWARM_LAB_FIREWALL must be iptables or nftables, not {FIREWALL}")


def build_command() -> list[str]:
    """Return the command that starts the engine outside a lab machine."""
    path = ["env", f"PATH={DIRECTORY}:{os.environ['PATH']}"] if DIRECTORY else []
    return [*path, "dockerd", *OPTIONS]


def prepare_network(space: Space) -> None:
    """Enable forwarding if the engine leaves that to the administrator, as it does with nftables."""
    if FIREWALL == "nftables":
        space.run("sysctl", "--write", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
