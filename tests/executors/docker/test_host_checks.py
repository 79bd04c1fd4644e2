"""Tests the checks that create no container. Uses a real engine."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest

from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.host_checks import HostChecker
from swarm.model.reports.host_checks import NewDirectory, PathFacts, TaskCheck
from swarm.model.specs import ContainerSpec, Isolation, Port, ServiceSpec, TaskSpec
from swarm.ports.volumes import directory_probe
from tests.executors.docker.world import DockerHarness, running_executor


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


@pytest.mark.needs("engine")
async def test_major_version_is_read_from_an_image_that_the_engine_has(harness: DockerHarness) -> None:
    api, name = harness.engine.api, f"postgres-{harness.ids.new()}"
    container = api.create_container(harness.image, ["postgres"], environment={"PG_MAJOR": "18"})
    id = api.commit(container, name)["Id"]
    api.remove_container(container)
    try:
        async with running_executor(harness.executor()) as executor:
            assert [await executor.prefetch_image(it, "") for it in (name, harness.image)] == ["18", ""]
            images = {"by-id": f"built:1@{id}", "by-name": name, "missing": f"{name}:absent", "other": harness.image}
            specs = [ServiceSpec(key, TaskSpec(ContainerSpec(image))) for key, image in images.items()]
            findings = await executor.check_tasks([TaskCheck(it, False, reads_version=True) for it in specs])
        assert [(it.service, it.subject) for it in findings] == [("by-id", "18"), ("by-name", "18")]
    finally:
        api.remove_image(id, force=True)


@pytest.mark.needs("engine")
async def test_nested_directories_are_created_in_any_order(harness: DockerHarness, tmp_path: Path) -> None:
    (tmp_path / "other").touch()
    paths, executor = (f"{tmp_path}/app", f"{tmp_path}/app/logs"), harness.executor()
    for is_dry_run, facts in ((True, PathFacts(missing=paths)), (False, PathFacts(paths))):
        assert await executor.create_directories([*map(NewDirectory, paths)], is_dry_run=is_dry_run) == ("", "")
        assert await executor.check_paths(paths) == facts
