"""Installs the release from which the tests upgrade."""

from __future__ import annotations

import subprocess

import pytest

from swarm.testing.daemons import wait_until
from tests.lab.machines import START_S, Node
from tests.lab.packages import BUILD_NEEDS, build_package, build_wheelhouse
from tests.released.releases import HELD_RELEASE, Release

needs_release = pytest.mark.needs("git", *BUILD_NEEDS, probe=HELD_RELEASE.probe_history)


def form_released_cluster(first: Node, *others: Node, release: Release = HELD_RELEASE) -> None:
    """Install the release's Debian package and form a cluster of managers by hand, as that release's manual says."""
    package = build_package(release.commit).read_bytes()
    for server in (first, *others):
        server.run("cat >/released.deb && dpkg --install /released.deb", stdin=package)
        _offer_wheels(server)
        options = f"--advertise {server.address}:4242 --detach"
        if server is first:
            server.run(f"swarm up {options}")
        else:
            server.run(f"SWARM_TOKEN={first.run('swarm token manager -q')} swarm join {first.address}:4242 {options}")
        # Version 0.2.0 starts its daemon outside systemd.
        server.run("systemctl is-active --quiet swarm || { swarm stop && systemctl start swarm; }")
        wait_until(lambda on=server: not on.attempt("swarm node ls").returncode, f"{server.name} is back", START_S)


def _offer_wheels(server: Node) -> None:
    """Add wheels for the package's own Python to the server's wheelhouse, which has those for the distribution's."""
    python = server.run("/usr/lib/swarm/bin/python3 -c 'import sysconfig; print(sysconfig.get_python_version())'")
    archive = subprocess.check_output(["tar", "--create", f"--directory={build_wheelhouse(python)}", "."])
    server.run("tar --extract --directory=/srv/wheels", stdin=archive)
