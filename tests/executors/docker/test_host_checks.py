"""Tests the checks that create no container. Uses a real engine."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest

from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.host_checks import HostChecker
from swarm.model.reports.host_checks import PathFacts, TaskCheck
from swarm.model.specs import ContainerSpec, Isolation, Port, ServiceSpec, TaskSpec
from swarm.ports.volumes import directory_probe
from tests.executors.docker.world import DockerHarness


@pytest.mark.needs("engine")
async def test_engine_decides_which_paths_exist(
    harness: DockerHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directory_probe, "is_missing", lambda path: True)  # as if the daemon saw another file system
    (tmp_path / "dangling").symlink_to("nowhere")
    present, missing = (str(tmp_path), "/dev/null"), (f"{tmp_path}/absent", f"{tmp_path}/dangling")
    assert await harness.executor().check_paths([*present, *missing]) == PathFacts(present, missing)
    assert not (tmp_path / "absent").exists()


async def test_no_path_is_missing_while_the_engine_is_down(tmp_path: Path) -> None:
    checker = HostChecker(Engine({"DOCKER_HOST": f"unix://{tmp_path}/engine.sock"}))
    assert await checker.check_paths([str(tmp_path), f"{tmp_path}/absent"]) == PathFacts((str(tmp_path),))


@pytest.mark.needs("engine")
async def test_engine_names_what_it_would_refuse(harness: DockerHarness) -> None:
    def check(name: str, *, port: int = 0, volume: str = "", **settings: Any) -> TaskCheck:
        spec = ServiceSpec(name, TaskSpec(ContainerSpec(**{"image": harness.image, **settings})))
        return TaskCheck(
            spec, ports=(Port(80, port, address="127.0.0.1"),) * bool(port), volumes=(volume,) * bool(volume)
        )

    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # it refuses connections, as a registry that is down does
        checks = [
            check("fine", cap_add=("CAP_NET_ADMIN",), hosts=("10.0.0.1 db",)),
            check("image", image=f"127.0.0.1:{silent.getsockname()[1]}/absent:1"),
            check("port", port=listener.getsockname()[1]),
            check("settings", isolation=Isolation(runtime="absent")),
            check("volume", volume=f"absent-{harness.ids.new()}"),
        ]
        findings = await harness.executor().check_tasks(checks)
    assert [(it.service, it.kind) for it in findings] == [(it.spec.name, it.spec.name) for it in checks[1:]]
