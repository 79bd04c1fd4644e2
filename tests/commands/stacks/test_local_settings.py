"""Tests that the files for local development do not enter a deploy unnoticed."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.commands.common import confirmation
from swarm.commands.common.progress import WaitOptions
from swarm.commands.stacks import images
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.commands.stacks.images import ResolveImagePolicy
from tests.commands.services.test_image_upload import read_shop
from tests.commands.stacks.test_releases import Cluster

OVERRIDE = """
services:
  web: {environment: {DEBUG: hush, MODE: same}, ports: ["5432:5432"], command: serve --reload}
  mail: {image: mail, network_mode: bridge}
"""


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("COMPOSE_FILE", raising=False)
    Path("compose.yaml").write_text("services: {web: {image: web, network_mode: bridge, environment: [MODE=same]}}")
    Path("compose.override.yaml").write_text(OVERRIDE)


@pytest.mark.parametrize("version", ["1.29.2", "2.39.0"])
@pytest.mark.parametrize(("environment", "built_with"), [(None, "dev"), ({}, "default"), ({"API": "prod"}, "prod")])
def test_build_ignores_dotenv_if_env_files_replace_it(
    version: str, environment: dict[str, str] | None, built_with: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Like Compose, the script reads `.env` unless another file is named. Version 1 accepts only a regular file.
    script = f"""
        if [ "$1" = version ]; then echo {version}; exit; fi
        file=./.env given=$API
        while [ $# -gt 0 ]; do if [ "$1" = --env-file ]; then file=$2; fi; shift; done
        [ -f "$file" ] || [ {version} != 1.29.2 ] || exit 1
        . "$file"
        echo "${{given:-${{API:-default}}}}" >built
    """
    monkeypatch.delenv("API", raising=False)
    monkeypatch.setattr(images, "_find_compose_command", lambda: ("/bin/sh", "-c", script, "compose"))
    Path(".env").write_text("API=dev")
    images.build_images(read_shop("services: {web: {build: ., image: web}}"), ["compose.yaml"], environment)
    assert Path("built").read_text().strip() == built_with


def deploy(cluster: Cluster, *files: str) -> None:
    deploy_stack(cluster, "shop", files, DeployOptions(resolve=ResolveImagePolicy.NEVER), WaitOptions(detach=True))


def list_warnings(capsys: pytest.CaptureFixture[str]) -> list[str]:
    return [line for line in capsys.readouterr().err.splitlines() if line.startswith("warning: compose.override")]


def test_override_file_that_nobody_named_is_reported_once(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = Cluster("socket")
    deploy(cluster)
    (warning,) = list_warnings(capsys)
    assert "shop_web (command, variable DEBUG, published port 5432)" in warning and "adds shop_mail" in warning
    assert "-f compose.yaml" in warning and "hush" not in warning
    deploy(cluster)
    assert list_warnings(capsys) == []


def test_override_file_that_the_user_named_is_not_reported(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    deploy(Cluster("socket"), "compose.yaml", "compose.override.yaml")
    monkeypatch.setenv("COMPOSE_FILE", "compose.yaml:compose.override.yaml")
    deploy(Cluster("socket"))
    assert list_warnings(capsys) == []


def test_default_file_may_be_incomplete_without_its_override_file(capsys: pytest.CaptureFixture[str]) -> None:
    Path("compose.yaml").write_text("services: {web: {network_mode: bridge}}")
    Path("compose.override.yaml").write_text("services: {web: {image: web}}")
    deploy(Cluster("socket"))
    assert list_warnings(capsys) == []


def test_declining_the_override_file_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(confirmation, "is_interactive", lambda: True)
    monkeypatch.setattr("typer.confirm", lambda *_, **__: False)
    cluster = Cluster("socket")
    with pytest.raises(SystemExit):
        deploy(cluster)
    assert not cluster.world.store.services()
