"""Tests that the client works on non-Linux hosts, and that the most common command imports only what it needs."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[2]
IMPORT_CLIENT = """
import ast, importlib, pathlib
from tests.without_linux import remove_linux_names

remove_linux_names()
for path in sorted(pathlib.Path("swarm/commands").rglob("*.py")):
    if path.parts[2] == "local":  # these commands manage this machine's node, which requires Linux
        continue
    importlib.import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
    for node in ast.walk(ast.parse(path.read_text())):  # includes the imports inside functions
        if isinstance(node, ast.ImportFrom) and not node.module.startswith("swarm.commands.local"):
            exec(ast.unparse(node), {})
"""
SLOW_IMPORTS = (
    "trio",
    "ssl",
    "hashlib",
    "cryptography",
    "docker",
    "yaml",
    "idna",
    "importlib.abc",
    "swarm.commands.compose",
    "swarm.commands.services.spec",
    "swarm.model.store",
    "swarm.wire.messages.images",
)
"""Modules that `svc ls` must not load."""


def run_python(
    *arguments: str, environment: dict[str, str], stdin: str = "", code: int = 0
) -> subprocess.CompletedProcess[str]:
    """Run Python in the repository's root, with no `SWARM_` variables but those in `environment`. Check its exit code."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
    command = [sys.executable, *arguments]
    done = subprocess.run(
        command, cwd=ROOT, env=inherited | environment, input=stdin, capture_output=True, text=True, timeout=90
    )
    assert done.returncode == code, done.stderr
    return done


def run_on_laptop(home: Path, *arguments: str, stdin: str = "") -> str:
    """Run `swarm ARGUMENTS` without the Linux-only names and without a local node. Return its output."""
    environment = {"XDG_CONFIG_HOME": str(home)}
    return run_python("-m", "tests.without_linux", *arguments, environment=environment, stdin=stdin).stdout


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """Start a manager with one service."""
    with local_cluster() as started:
        started.start("m")
        started.run("svc", "create", "--name", "web", "--", "sh", "-c", "echo hello; exec sleep 900", node="m")
        yield started


@pytest.fixture(scope="module")
def laptop(cluster: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Log in to the cluster as an admin, and return the directory that holds the login."""
    home = tmp_path_factory.mktemp("laptop")
    invitation = re.search(r"=(\S+) swarm login (\S+)", cluster.run("user", "add", "ann", "--role", "admin", node="m"))
    assert invitation is not None
    token, address = invitation.groups()
    run_on_laptop(home, "login", address, token)
    return home


def test_client_modules_import_without_linux() -> None:
    run_python("-c", IMPORT_CLIENT, environment={})


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("version", "0."),
        ("context ls", "ann"),
        ("svc ls", "web"),
        ("svc logs web", "hello"),
        ("svc create --name idle --replicas 0 --detach --format json -- true", "idle"),
        ("node ls", "HOSTNAME"),
        ("exec web -- echo inside", "inside"),
        ("exec -t web -- echo inside", "inside"),
        ("run web -- echo once", "once"),
        ("docker-socket -- printenv DOCKER_HOST", "unix://"),
    ],
)
def test_command_runs_without_linux(laptop: Path, command: str, expected: str) -> None:
    assert expected in run_on_laptop(laptop, *command.split())


def test_access_token_works_without_linux_and_leaves_no_key(
    cluster: LocalCluster, laptop: Path, tmp_path: Path
) -> None:
    token = run_on_laptop(laptop, "user", "token", "ann").strip()
    environment = {"SWARM_TOKEN": token, "SWARM_ADDRESS": cluster.addresses["m"], "TMPDIR": str(tmp_path)}
    assert "web" in run_python("-m", "tests.without_linux", "svc", "ls", environment=environment).stdout
    assert not list(tmp_path.iterdir())


def test_due_certificate_is_renewed_without_linux(laptop: Path) -> None:
    (about,) = laptop.rglob("context.json")
    certificate = about.with_name("certificate.pem").read_bytes()
    about.write_text(json.dumps(json.loads(about.read_text()) | {"renew_at": 0}))
    assert "web" in run_on_laptop(laptop, "svc", "ls")
    assert about.with_name("certificate.pem").read_bytes() != certificate


def test_stack_deploys_without_linux(laptop: Path) -> None:
    compose = "services: {db: {image: example, deploy: {replicas: 0}}}"
    run_on_laptop(laptop, "stack", "deploy", "-f", "-", "--resolve-image", "never", "--detach", "shop", stdin=compose)
    assert "shop" in run_on_laptop(laptop, "stack", "ls")


def test_non_ascii_host_is_accepted_without_linux(tmp_path: Path) -> None:
    compose = 'services: {web: {image: example, x-routes: ["stra\\xdfe.example:80"]}}'
    assert ".example:80" in run_on_laptop(tmp_path, "stack", "config", "-f", "-", stdin=compose)


def test_cp_copies_a_tree_in_both_directions_without_linux(laptop: Path, tmp_path: Path) -> None:
    (tmp_path / "source/nested").mkdir(parents=True)
    (tmp_path / "source/nested/file").write_text("content")
    run_on_laptop(laptop, "cp", str(tmp_path / "source"), f"web:{tmp_path}/in-task")
    run_on_laptop(laptop, "cp", f"web:{tmp_path}/in-task", str(tmp_path / "returned"))
    assert (tmp_path / "returned/nested/file").read_text() == "content"


@pytest.mark.parametrize("command", ["setup a", "node add a", "cluster upgrade a"])
def test_server_command_reaches_ssh_without_linux(laptop: Path, tmp_path: Path, command: str) -> None:
    """`tests/lab/ssh/test_login.py` runs the steps that need a server, and `node reboot`, in the same way."""
    (tmp_path / "ssh").write_text("#!/bin/sh\necho no such server >&2; exit 255")
    (tmp_path / "ssh").chmod(0o755)
    environment = {"XDG_CONFIG_HOME": str(laptop), "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = run_python("-m", "tests.without_linux", *command.split(), environment=environment, code=1)
    assert "no such server" in done.stderr and "Traceback" not in done.stderr


def test_svc_ls_avoids_slow_imports(cluster: LocalCluster) -> None:
    done = run_python("-X", "importtime", "-m", "swarm", "svc", "ls", environment={"SWARM_SOCKET": cluster.socket("m")})
    loaded = set(re.findall(r"^import time:.*\| +([\w.]+)$", done.stderr, re.MULTILINE))
    assert "swarm.wire.client" in loaded
    assert loaded.isdisjoint(SLOW_IMPORTS), loaded.intersection(SLOW_IMPORTS)


def test_svc_ls_through_a_login_avoids_slow_imports(laptop: Path) -> None:
    done = run_python("-X", "importtime", "-m", "swarm", "svc", "ls", environment={"XDG_CONFIG_HOME": str(laptop)})
    loaded = set(re.findall(r"^import time:.*\| +([\w.]+)$", done.stderr, re.MULTILINE))
    assert "swarm.wire.login_connection" in loaded
    assert not loaded & {"trio", "cryptography", "swarm.actors", "swarm.executors", "swarm.plan", "swarm.wire.routing"}
