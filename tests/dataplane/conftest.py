"""Provides one shared lab for process tests and one for container tests, because nodes take several seconds to start."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator

import pytest

from tests.conftest import build_busybox
from tests.dataplane.lab import Lab, lab

CLOSED = """\
*filter
:INPUT DROP
-A INPUT -i lo -j ACCEPT
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p tcp --dport 4242 -j ACCEPT
-A INPUT -p udp -m multiport --dports 4242,4243,4789 -j ACCEPT
COMMIT
"""
"""Firewall rules that allow only the ports that docs/install.md requires between nodes."""


@pytest.fixture(scope="session")
def nodes() -> Iterator[Lab]:
    """Start the nodes a, b and c. Node b is a hardened host that does not forward packets, and c drops inbound traffic
    as ufw does.

    The service `web` publishes port 8080 and has one task on b and one on c. Each task responds with its node's name.
    """
    with lab() as made:
        subprocess.run([*made.on["c"].inside, "iptables-restore"], input=CLOSED.encode(), check=True)
        made.on["b"].run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1", "net.ipv4.ip_forward=0")
        made.serve("web", 8080, "--constraint", "node.hostname!=a")
        made.wait_for_tasks(8080, 2)
        yield made


@pytest.fixture(scope="session")
def engines() -> Iterator[Lab]:
    """Start the nodes a, b and c with Docker Engines, and create the dual-stack network `backend`."""
    with lab(build_busybox, "docker") as made:
        made.run("network", "create", "--ipv6", "backend")
        yield made
