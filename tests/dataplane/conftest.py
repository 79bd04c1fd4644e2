"""One lab for all tests with plain processes, and one for those with containers: their nodes take some seconds to start."""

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
"""What docs/ports.md asks to open between nodes."""


@pytest.fixture(scope="session")
def nodes() -> Iterator[Lab]:
    """The nodes a, b and c. b is a hardened machine and no router, c drops what comes in, as ufw does.

    The service `web` has a task on b and one on c, each with its node's name, and port 8080.
    """
    with lab() as made:
        subprocess.run([*made.on["c"].inside, "iptables-restore"], input=CLOSED.encode(), check=True)
        made.on["b"].run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1", "net.ipv4.ip_forward=0")
        made.serve("web", 8080, "--constraint", "node.hostname!=a")
        yield made


@pytest.fixture(scope="session")
def engines() -> Iterator[Lab]:
    """The nodes a, b and c, with Docker Engines and the network `backend`, which has IPv4 and IPv6."""
    with lab(build_busybox, "docker") as made:
        made.run("network", "create", "--ipv6", "backend")
        yield made
