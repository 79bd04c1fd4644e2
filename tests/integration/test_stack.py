"""Tests a stack's lifecycle with a real daemon and a dedicated engine: deploy, redeploy, update and remove."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from swarm.testing.daemons import local_cluster, wait_until
from tests.lab.engines import machines

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

FILE = """
services:
  db:
    image: swarm-test-busybox
    command: httpd -f -p 80 -h /run/secrets
    init: true
    stop_grace_period: 1s
    secrets: [password]
    deploy: {update_config: {monitor: 0s}}
  client:
    image: swarm-test-busybox
    command: sh -c "until wget -qO- http://db/password; do sleep 0.2; done; exec sleep 600"
    init: true
    stop_grace_period: 1s
secrets:
  password: {file: password}
"""


def test_stack_is_deployed_redeployed_updated_and_removed(image_builder: Callable[[Any], str], tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"
    file.write_text(FILE)
    (tmp_path / "password").write_text("one\n")
    with machines(1, image_builder) as (machine,), local_cluster() as cluster:
        cluster.names.append("m")
        options = ["--state-dir", str(cluster.directory / "m"), "--listen", f"{machine.address}:4242", "--detach"]
        up = [*machine.inside, *cluster.build_command("up", *options, "--executor", "docker")]
        environment = {**os.environ, "DOCKER_HOST": machine.engine.address}
        subprocess.run(up, env=environment, check=True, capture_output=True, timeout=180)

        def deploy() -> str:
            return cluster.run(
                "stack", "deploy", "shop", "-f", str(file), "--resolve-image", "never", "--timeout", "120s", node="m"
            )

        assert deploy().count("create ") == 4
        wait_until(lambda: "| one" in cluster.run("svc", "logs", "shop_client", node="m"), "the client has the answer")
        assert deploy() == "nothing to change\n"
        (tmp_path / "password").write_text("two\n")
        assert [line.split()[:3] for line in deploy().splitlines()[1:]] == [
            ["update", "secret", "shop_password"],
            ["update", "service", "shop_db"],
        ]
        assert [it["running"] for it in cluster.json("stack", "services", "shop", node="m")] == [1, 1]
        cluster.run("stack", "rm", "shop", "--timeout", "120s", node="m")
        for kind in ("stack", "svc", "secret", "network"):
            assert cluster.json(kind, "ls", node="m") == []
