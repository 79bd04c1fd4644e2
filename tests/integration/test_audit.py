"""Tests for `swarm audit` on real daemons, and for a deployer's Docker client against a real engine."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from swarm.commands.tree.lazy import LazyCommand
from swarm.testing.daemons import LocalCluster, local_cluster

pytestmark = pytest.mark.integration

USE_DOCKER = r"""
import io, json, tarfile, docker
api, results = docker.APIClient(version="auto", **docker.utils.kwargs_from_env()), {}
results["exec"] = api.exec_start(api.exec_create("shop_web.1", ["echo", "hello"])).decode()
archive = io.BytesIO()
with tarfile.open(fileobj=archive, mode="w") as tar:
    tar.addfile(tarfile.TarInfo("empty"))
api.put_archive("shop_web.1", "/", archive.getvalue())
results["copy"] = api.get_archive("shop_web.1", "/empty")[1]["name"]
results["logs"] = api.logs("shop_web.1").decode()
results["mounts"] = api.inspect_container("shop_web.1")["Mounts"]
url = api._url("/containers/shop_web.1/exec")
results["privileged"] = api._post_json(url, data={"Cmd": ["id"], "privileged": True}).status_code
print(json.dumps(results))
"""


def run_audit(cluster: LocalCluster, *words: str) -> Result:
    command = LazyCommand("watching", "").load("audit")
    return CliRunner().invoke(command, ["--socket", cluster.socket("m"), *words], catch_exceptions=False)


def log_in(cluster: LocalCluster, home: Path) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Add the deployer anna, and return a function that runs `swarm` as her."""
    token, _, *login = cluster.run("user", "add", "anna", "--stack", "shop", node="m").splitlines()[-1].split()
    env = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
    env |= {"HOME": str(home), "XDG_CONFIG_HOME": "", "XDG_STATE_HOME": str(home), "SWARM_TOKEN": token.split("=")[1]}

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(cluster.build_command(*words), env=env, capture_output=True, text=True, timeout=120)

    assert run(*login).returncode == 0
    return run


def test_audit_filters_records_and_escapes_user_supplied_text(tmp_path: Path) -> None:
    with local_cluster() as cluster:
        cluster.start("m")
        anna = log_in(cluster, tmp_path)
        assert anna("network", "rm", "blog\x1b[2J").returncode == 1
        table = run_audit(cluster, "--user", "anna", "--since", "10m").stdout
        assert [line.split()[5] for line in table.splitlines()[1:]] == ["user.login", "network.remove"]
        assert "\x1b" not in table and "network/blog\\x1b[2J" in table
        cluster.kill("m")
        cluster.start("m")
        [record] = json.loads(run_audit(cluster, "--result", "denied", "--format", "json").stdout)
        assert (record["user"], record["objects"]) == ("@anna", ["network/blog\x1b[2J"])
        assert record["source"].startswith("127.0.0.1:")
        assert "2 older records not shown" in run_audit(cluster, "--limit", "1").stderr
        assert run_audit(cluster, "--result", "fine").exit_code == 2
        assert "user.create user/anna" in cluster.log("m")
        assert "audit: @anna user.login" in cluster.run("log", "--state-dir", str(cluster.directory / "m"))


@pytest.mark.needs("engine")
def test_deployer_uses_a_real_engine_and_each_access_is_recorded(tmp_path: Path, busybox_image: str) -> None:
    with local_cluster() as cluster:
        cluster.start("m", "manager", "--executor", "docker")
        anna = log_in(cluster, tmp_path)
        (tmp_path / "key").write_text("hunter2")
        cluster.run("secret", "create", "blog_key", str(tmp_path / "key"), node="m")
        flags = ["--name", "shop_web", "--image", busybox_image, "--secret", "blog_key", "--stop-grace-period", "0s"]
        try:
            cluster.run("svc", "create", *flags, "--", "sh", "-c", "echo up; sleep 1000", node="m")
            done = anna("docker-socket", sys.executable, "-c", USE_DOCKER)
        finally:
            cluster.run("svc", "rm", "shop_web", node="m")
        assert done.returncode == 0, done.stderr
        expected = {"exec": "hello\n", "copy": "empty", "logs": "up\n", "mounts": [], "privileged": 403}
        assert json.loads(done.stdout) == expected
        records = json.loads(run_audit(cluster, "--user", "anna", "--object", "shop_web", "--format", "json").stdout)
        assert [(record["action"], record["result"]) for record in records] == [
            ("task.exec", "allowed"),
            ("task.copy-in", "allowed"),
            ("task.copy-out", "allowed"),
            ("docker.request", "denied"),
        ]
        events = cluster.run("events", "--since", "10m", "--until", "0s", "--filter", "action=exec", node="m")
        assert "copies files to /; by @anna" in events
