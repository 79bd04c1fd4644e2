"""Tests that a user who has no node can use a cluster from their own computer."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration

ASK_DOCKER = r"""
import os, socket, sys
client = socket.socket(socket.AF_UNIX)
client.connect(os.environ["DOCKER_HOST"].removeprefix("unix://"))
client.sendall(f"{sys.argv[1]} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
sys.stdout.write(client.makefile().read())
sys.exit(3)
"""
"""A script that sends one request to the Docker API and prints the response."""


def test_remote_user_deploys_only_their_own_stack(tmp_path: Path) -> None:
    with local_cluster() as cluster:
        for name in ("m", "m2", "m3"):
            cluster.start(name, "manager")
        invitation = cluster.run("user", "add", "anna", "--stack", "shop", "--allow-power", node="m").splitlines()[-1]
        outside = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
        outside |= {"HOME": str(tmp_path), "XDG_CONFIG_HOME": "", "XDG_STATE_HOME": str(tmp_path)}

        def anna(*words: str) -> subprocess.CompletedProcess[str]:
            return subprocess.run(
                cluster.build_command(*words), env=outside, capture_output=True, text=True, timeout=120
            )

        token, _, *login = invitation.split()  # SWARM_TOKEN=... swarm login HOST:PORT
        outside["SWARM_TOKEN"] = token.partition("=")[2]
        said = anna(*login)
        assert said.returncode == 0 and "logged in as anna" in said.stdout, said.stderr
        assert anna(*login, "--name", "again").returncode == 1, "the line works once"

        created = anna("svc", "create", "--name", "shop_web", "--detach", "--", "sleep", "600")
        assert created.returncode == 0, created.stderr
        refused = anna("svc", "create", "--name", "bank", "--detach", "--", "sleep", "600")
        assert refused.returncode == 1 and "anna may not change 'bank'" in refused.stderr
        assert "@anna" in cluster.run("svc", "history", "shop_web", node="m2")
        assert "@anna" in cluster.run("events", "--since", "10m", "--until", "0s", node="m3")

        asked = anna("docker-socket", sys.executable, "-c", ASK_DOCKER, "GET /services/shop_web")
        assert asked.returncode == 3 and '"Name":"shop_web"' in asked.stdout, asked.stderr
        asked = anna("docker-socket", sys.executable, "-c", ASK_DOCKER, "POST /containers/create")
        assert "403" in asked.stdout and "requires an admin" in asked.stdout

        key = next(tmp_path.rglob("key.pem"))
        assert key.stat().st_mode & 0o077 == 0
        cluster.run("user", "rm", "anna", node="m2")
        said = anna("svc", "ls")
        assert said.returncode == 1 and "no longer valid" in said.stderr
        asked = anna("docker-socket", sys.executable, "-c", ASK_DOCKER, "GET /services")
        assert "403" in asked.stdout and "no longer valid" in asked.stdout
