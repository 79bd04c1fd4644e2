"""Tests Docker's own clients on a real daemon's socket: the Python SDK, and the `docker` CLI if it is installed.

The services run plain processes, so no engine is needed.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from typing import Any

import docker
import pytest
from docker.errors import APIError, NotFound
from docker.types import ConfigReference, EndpointSpec, RestartPolicy, SecretReference, ServiceMode, UpdateConfig

from swarm.testing.daemons import LocalCluster, local_cluster, wait_until

pytestmark = pytest.mark.integration
IMAGE = "process.invalid/sh"


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with local_cluster() as cluster:
        cluster.start("manager")
        yield cluster


@pytest.fixture
def address(cluster: LocalCluster) -> str:
    return f"unix://{cluster.directory}/manager/docker.sock"


def list_running_task_ids(service: Any) -> list[str]:
    tasks = service.tasks(filters={"desired-state": "running"})
    return [task["ID"] for task in tasks if task["Status"]["State"] == "running"]


def test_the_python_sdk_creates_changes_and_removes_a_service(address: str) -> None:
    client = docker.DockerClient(base_url=address, version="auto")
    try:
        secret = client.secrets.create(name="pw", data=b"x", labels={"a": "b"})
        config = client.configs.create(name="cf", data=b"y")
        service = client.services.create(
            IMAGE,
            command=["sh"],
            args=["-c", "echo hello; exec sleep 600"],
            name="web",
            env=["A=1"],
            labels={"x": "y"},
            mode=ServiceMode("replicated", 2),
            secrets=[SecretReference(secret.id, "pw")],
            configs=[ConfigReference(config.id, "cf")],
            endpoint_spec=EndpointSpec(mode="dnsrr"),
            restart_policy=RestartPolicy("on-failure"),
            update_config=UpdateConfig(parallelism=2),
            stop_grace_period=1_000_000_000,
        )
        wait_until(lambda: len(list_running_task_ids(service)) == 2, "both tasks run")
        assert b"".join(service.logs(stdout=True)) == b"hello\n" * 2
        before = set(list_running_task_ids(service))
        assert service.scale(3)
        wait_until(lambda: len(list_running_task_ids(service)) == 3, "three tasks run")
        assert before <= set(list_running_task_ids(service)), "scaling replaces no task"
        service.reload()
        service.update(env=["A=2"], fetch_current_spec=True)
        wait_until(
            lambda: len(list_running_task_ids(service)) == 3 and not before & set(list_running_task_ids(service)),
            "all are new",
        )
        with pytest.raises(APIError, match="secret pw is used by service web"):
            secret.remove()
        service.remove()
        secret.remove()
        config.remove()
        with pytest.raises(NotFound):
            client.services.get("web")
    finally:
        client.close()


def test_python_sdk_can_init_and_leave_clusters_back_to_back() -> None:
    """The daemon runs with `--standby`, and the SDK keeps its connections open throughout."""
    with local_cluster() as standby:
        standby.start("m", "manager", "--standby")
        client = docker.DockerClient(base_url=f"unix://{standby.directory}/m/docker.sock", version="auto")
        try:
            for _ in range(3):
                assert client.info()["Swarm"]["LocalNodeState"] == "inactive"
                id = client.swarm.init("127.0.0.1", autolock_managers=True, task_history_retention_limit=3)
                assert [node.id for node in client.nodes.list()] == [id]
                spec = client.swarm.attrs["Spec"]
                assert spec["EncryptionConfig"]["AutoLockManagers"]
                assert spec["Orchestration"]["TaskHistoryRetentionLimit"] == 3
                assert f"Node:            {id}" in standby.run("status", node="m")
                assert client.swarm.leave(force=True)
                assert "not in a cluster" in standby.run("status", node="m")
            client.swarm.init("127.0.0.1")
            assert "left the cluster" in standby.attempt("leave", "--force", node="m").stderr
            assert client.info()["Swarm"]["LocalNodeState"] == "inactive"
        finally:
            client.close()


@pytest.mark.needs("docker")
def test_the_docker_command_waits_for_a_service_and_shows_it(address: str) -> None:
    def run(*arguments: str) -> str:
        done = subprocess.run(
            ["docker", *arguments],
            env={**os.environ, "DOCKER_HOST": address},
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    run("service", "create", "--quiet", "--name", "cli", "--update-monitor", "1s", IMAGE, "sleep", "600")
    assert run("service", "ls", "--format", "{{.Name}} {{.Replicas}}") == "cli 1/1\n"
    run("service", "update", "--quiet", "--label-add", "a=b", "--replicas", "2", "cli")
    (shown,) = json.loads(run("service", "inspect", "cli"))
    assert (shown["Spec"]["Labels"], shown["Spec"]["Mode"]) == ({"a": "b"}, {"Replicated": {"Replicas": 2}})
    assert len(run("service", "ps", "--quiet", "cli").split()) == 2
    assert "Leader" in run("node", "ls")
    run("service", "rm", "cli")
