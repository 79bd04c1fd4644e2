"""Tests what `stack deploy --build` asks of Docker Compose, and what the deploy does meanwhile."""

from __future__ import annotations

import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner

from swarm.cli import app
from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.services.image_lookups import look_up_image
from swarm.commands.stacks import images
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.executors.docker import image_pulls
from swarm.model.specs import ContainerSpec, ImagePlatforms, NodeDescription, Platform
from swarm.model.specs.services import get_image
from swarm.wire.messages.control import ListNodes
from tests.commands.stacks.test_unresolved_tags import LINUX, NEW, OLD, RegistryCluster, deploy


@pytest.fixture
def seen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the file in which a builder records its platform and arguments. The build fails, which ends the deploy."""
    script = 'echo "[$DOCKER_DEFAULT_PLATFORM]" "$@" >seen; exit 1'
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DOCKER_DEFAULT_PLATFORM", raising=False)
    monkeypatch.setattr(images, "_find_compose_command", lambda: ("/bin/sh", "-c", script, "compose"))
    monkeypatch.setattr(Context, "ask_or_raise", lambda *_: ())
    Path("compose.yaml").write_text("services: {web: {build: ., image: web}}")
    return tmp_path / "seen"


@pytest.mark.parametrize("flags", ["", " --no-cache", " --pull", " --no-cache --pull"])
def test_build_flags_reach_compose(seen: Path, flags: str) -> None:
    CliRunner().invoke(app, f"stack deploy shop -f compose.yaml --socket missing.sock --build{flags}".split())
    assert seen.read_text() == f"[] -p shop -f compose.yaml build{flags}\n"


@pytest.mark.parametrize("flag", ["--no-cache", "--pull"])
def test_build_flag_without_a_build_is_a_usage_error(seen: Path, flag: str) -> None:
    done = CliRunner().invoke(app, ["stack", "deploy", "shop", "--socket", "missing.sock", flag])
    assert done.exit_code == 2 and "add --build" in done.output


@pytest.mark.parametrize(
    ("machines", "build", "dotenv", "platform"),
    [
        ("aarch64 aarch64", ".", "", "linux/arm64"),
        ("x86_64", "{platforms: [linux/arm64, linux/amd64]}", "", "linux/amd64"),
        ("aarch64 x86_64", ".", "", ""),
        ("", ".", "", ""),
        ("aarch64", "{platforms: [linux/arm64/v8]}", "", ""),  # Compose would refuse any other default.
        ("aarch64", ".", "DOCKER_DEFAULT_PLATFORM=linux/amd64", ""),
    ],
)
def test_build_is_for_the_only_platform_of_the_nodes_unless_the_user_has_chosen(
    seen: Path, monkeypatch: pytest.MonkeyPatch, machines: str, build: str, dotenv: str, platform: str
) -> None:
    descriptions = [NodeDescription(platform=Platform(it, "linux"), executors=("docker",)) for it in machines.split()]
    descriptions.append(NodeDescription(platform=Platform("riscv64", "linux")))  # It has no engine.
    nodes = [SimpleNamespace(node=SimpleNamespace(description=it)) for it in descriptions]
    monkeypatch.setattr(Context, "ask_or_raise", lambda _, request, __: nodes if request == ListNodes() else ())
    Path("compose.yaml").write_text(f"services: {{web: {{build: {build}, image: web}}}}")
    Path(".env").write_text(dotenv)
    with pytest.raises(SystemExit):
        deploy_stack(Context("context:far"), "shop", (), DeployOptions(build=True), WaitOptions())
    assert seen.read_text().startswith(f"[{platform}]")


def test_known_registry_tags_are_looked_up_together_and_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, together, asked = RegistryCluster("socket"), threading.Barrier(2, timeout=60), list[str]()
    cluster.world.add_node("c", executors=("docker",), platform=LINUX)
    services = {"cache": "redis:8", "queue": "redis:8", "proxy": "nginx:1"}

    def inspect(image: str, *_: Any) -> ImagePlatforms:
        asked.append(image)
        together.wait()
        return ImagePlatforms(NEW, (LINUX,))

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(image_pulls, "inspect_registry_image", lambda *_: ImagePlatforms(OLD, (LINUX,)))
    assert deploy(cluster, services) == 0
    monkeypatch.setattr(image_pulls, "inspect_registry_image", inspect)
    assert deploy(cluster, services) == 0
    assert sorted(asked) == ["nginx:1", "redis:8"]
    assert all(it.spec.task.runtime.image.endswith(NEW) for it in cluster.world.store.services())


def test_release_during_the_build_is_not_undone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, services = RegistryCluster("socket"), {"api": "r.test/api:main"}
    cluster.world.add_node("c", executors=("docker",), platform=LINUX)

    def build(*arguments: Any) -> None:
        arguments[-1]()
        look_up_image(ContainerSpec("r.test/api:main"), set(), None)  # Waits for the lookup in the background.
        monkeypatch.setattr(image_pulls, "inspect_registry_image", lambda *_: ImagePlatforms(NEW, (LINUX,)))
        assert deploy(cluster, services) == 0

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(image_pulls, "inspect_registry_image", lambda *_: ImagePlatforms(OLD, (LINUX,)))
    monkeypatch.setattr("swarm.commands.stacks.deploy.build_images", build)
    assert deploy(cluster, services) == 0
    assert deploy(cluster, services, build=True) == 0
    assert get_image(cluster.world.service("shop_api").spec).endswith(NEW)
