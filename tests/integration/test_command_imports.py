"""Everyday commands load only what they need, because imports take most of their time."""

import os
import subprocess
import sys

import pytest

from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration

PROGRAM = "import atexit, sys; atexit.register(lambda: print(*sys.modules)); from swarm.__main__ import main; main()"
NEVER_LOADED = {"swarm.actors", "swarm.executors", "swarm.plan", "swarm.raft", "trio", "cryptography", "docker"}
TEMPLATE_ENGINE = "swarm.model.text.templates"


@pytest.fixture(scope="module")
def cluster():
    with local_cluster() as started:
        started.start("m")
        (started.directory / "compose.yaml").write_text("services: {web: {image: nginx, deploy: {replicas: 0}}}")
        yield started


@pytest.mark.parametrize(
    ("arguments", "modules_max", "unwanted"),
    [
        ("svc ls", 136, {TEMPLATE_ENGINE}),
        ("svc create --name web --replicas 0 --no-resolve-image --image nginx", 180, {TEMPLATE_ENGINE}),
        ("stack deploy -f compose.yaml --resolve-image never shop", 241, set()),
    ],
)
def test_command_stays_within_its_module_budget(cluster, arguments, modules_max, unwanted):
    """If this fails, `python -X importtime -m swarm ARGUMENTS` shows the chain of imports."""
    command = [sys.executable, "-c", PROGRAM, *arguments.split()]
    environment = {**os.environ, "SWARM_SOCKET": cluster.socket("m")}
    done = subprocess.run(command, cwd=cluster.directory, env=environment, capture_output=True, text=True, timeout=90)
    assert done.returncode == 0, done.stderr
    modules = set(done.stdout.splitlines()[-1].split())
    assert "swarm.wire.client" in modules
    assert not modules & (NEVER_LOADED | unwanted)
    assert sum(name.startswith("swarm.") for name in modules) <= modules_max
