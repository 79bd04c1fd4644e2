"""Tests that a deploy from a checkout without its env file does not empty the values of running services."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.common import confirmation
from swarm.commands.common.confirmation import fail_on_questions
from swarm.commands.common.progress import WaitOptions
from swarm.commands.compose.lost_variables import find_recorded_files
from swarm.commands.stacks import releases
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.commands.stacks.images import ResolveImagePolicy
from swarm.model.changes import Update
from swarm.model.stacks import EnvFile, Release, ReleaseKind, ReleaseResult
from tests.commands.stacks.test_releases import Cluster

VALUE = "4321"
PLAIN = "image: web, environment: {KEY: '${SAMPLE}'}"
PLAIN_USES = [
    PLAIN,
    "image: web, environment: {URL: 'db://${SAMPLE}:${SECOND}@db'}",
    "image: web, command: 'serve --key ${SAMPLE}'",
    "image: 'web:1${SAMPLE}'",
    "image: web, env_file: app.env",
]
OPTIONAL_USES = [
    "image: web, environment: [SAMPLE]",
    "image: web, environment: {KEY: '${SAMPLE:-}'}",
    "image: web, environment: {KEY: '${SAMPLE:+on}'}",
    "image: web, env_file: [{path: .env, required: false}]",
]
USES_WITH_DEFAULT = [
    "image: web, environment: {KEY: '${SAMPLE:-development}'}",
    "image: 'web:${SAMPLE:-latest}'",
    "image: web, user: '${SAMPLE:-0}'",
    "image: web, stop_grace_period: '${SAMPLE:-1}s'",
    "image: web, configs: [motd]",
]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cluster:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("COMPOSE_FILE", raising=False)
    Path(".env").write_text(f"SAMPLE={VALUE}\nSECOND={VALUE}\n")
    Path("app.env").write_text("KEY=${SAMPLE}")
    return Cluster("socket")


def deploy(cluster: Cluster, service: str, *, is_strict: bool = False, **options: Any) -> int:
    """Deploy a stack whose service `web` has these keys, and return the exit code."""
    config = "\nconfigs: {motd: {content: 'a ${SAMPLE:-}'}}" if "motd" in service else ""
    Path("compose.yaml").write_text(f"services: {{web: {{network_mode: bridge, {service}}}}}{config}")
    try:
        with fail_on_questions(is_strict=is_strict):
            deploy_stack(cluster, "shop", (), DeployOptions(resolve=ResolveImagePolicy.NEVER, **options), WaitOptions())
    except SystemExit as end:
        return int(end.code or 0)
    return 0


def forget_env_files(cluster: Cluster) -> None:
    """Make the last release look like one of version 0.3."""
    cluster.world.commit(Update(evolve(cluster.world.release, env_files=None)))


@pytest.mark.parametrize("service", [*PLAIN_USES, *OPTIONAL_USES, *USES_WITH_DEFAULT])
def test_script_without_the_env_file_is_refused_unless_confirmed(
    service: str, cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert deploy(cluster, service) == 0
    Path(".env").unlink()
    capsys.readouterr()
    assert deploy(cluster, service) == 2 and cluster.world.release.number == 1
    said = capsys.readouterr().err
    assert ".env supplied variables" in said and "--yes" in said and VALUE not in said
    assert deploy(cluster, service, plan=True) == 0 and ".env supplied variables" in capsys.readouterr().err
    assert deploy(cluster, service, plan=True, is_strict=True) == 1
    assert deploy(cluster, service, is_confirmed=True) == 0 and cluster.world.release.number == 2
    assert deploy(cluster, service, is_strict=True) == 0


@pytest.mark.parametrize("is_recorded", [True, False])
@pytest.mark.parametrize("service", [*PLAIN_USES, *OPTIONAL_USES[:-1], *USES_WITH_DEFAULT])
def test_environment_may_take_the_place_of_the_file(
    service: str, is_recorded: bool, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    deploy(cluster, service)
    if not is_recorded:
        forget_env_files(cluster)
    Path(".env").unlink()
    monkeypatch.setenv("SAMPLE", "1234")
    monkeypatch.setenv("SECOND", VALUE)
    assert deploy(cluster, f"{service}, init: true", is_strict=True) == 0 and cluster.world.release.number == 2


@pytest.mark.parametrize("service", [*PLAIN_USES, *OPTIONAL_USES[:-1], *USES_WITH_DEFAULT])
def test_script_that_never_had_the_file_may_drop_a_variable(
    service: str, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path(".env").unlink()
    monkeypatch.setenv("SAMPLE", VALUE)
    deploy(cluster, service)
    monkeypatch.delenv("SAMPLE")
    assert deploy(cluster, service, plan=True, is_strict=True) == (1 if service in PLAIN_USES else 0)
    assert deploy(cluster, service) == 0 and cluster.world.release.number == 2


@pytest.mark.parametrize("service", [*PLAIN_USES, *OPTIONAL_USES])
def test_release_without_a_record_is_protected_too(service: str, cluster: Cluster) -> None:
    deploy(cluster, service)
    forget_env_files(cluster)
    Path(".env").unlink()
    assert deploy(cluster, service, is_strict=True) == 1
    assert deploy(cluster, service) == (2 if service in PLAIN_USES else 0)


def test_variable_that_was_never_set_does_not_stop_an_edit(cluster: Cluster) -> None:
    Path(".env").unlink()
    deploy(cluster, "image: 'web:${TAG:-1}', command: 'serve --old ${SAMPLE}'")
    forget_env_files(cluster)
    assert deploy(cluster, "image: 'web:${TAG:-2}', command: 'serve --new ${SAMPLE}'", is_strict=True) == 0


def test_missing_file_is_harmless_if_the_defaults_have_its_values(cluster: Cluster) -> None:
    uses = f"environment: {{KEY: '${{SAMPLE:-{VALUE}}}'}}, user: '${{SECOND:-{VALUE}}}'"
    deploy(cluster, f"image: 'web:1', {uses}")
    Path(".env").unlink()
    assert deploy(cluster, f"image: 'web:2', {uses}", is_strict=True) == 0


def test_variable_that_rejects_the_stand_in_still_counts(cluster: Cluster) -> None:
    Path(".env").write_text("SAMPLE=true")
    service = "image: web, read_only: '${SAMPLE:-false}'"
    deploy(cluster, service)
    Path(".env").unlink()
    assert deploy(cluster, service) == 2


def test_outdated_env_file_only_warns_a_script(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, PLAIN)
    Path(".env").write_text("SECOND=1")
    assert deploy(cluster, PLAIN, is_strict=True) == 1
    assert deploy(cluster, PLAIN) == 0 and "shop_web (variable KEY)" in capsys.readouterr().err


def test_forgotten_env_file_option_is_refused_although_dotenv_exists(cluster: Cluster) -> None:
    Path(".env").rename("prod.env")
    Path(".env").write_text("SECOND=1")
    deploy(cluster, PLAIN, env_files=("prod.env",))
    assert deploy(cluster, PLAIN) == 2


def test_file_that_chose_the_compose_files_is_missed(cluster: Cluster) -> None:
    Path(".env").write_text("COMPOSE_FILE=compose.yaml:prod.yaml")
    Path("prod.yaml").write_text("services: {web: {environment: {KEY: a}}}")
    deploy(cluster, "image: web")
    Path(".env").unlink()
    assert deploy(cluster, "image: web") == 2


def test_rollback_returns_to_the_record_of_its_target(cluster: Cluster) -> None:
    deploy(cluster, PLAIN)
    Path(".env").unlink()
    deploy(cluster, PLAIN, is_confirmed=True)
    releases.roll_back(cluster, "shop", None, False, WaitOptions())
    assert deploy(cluster, PLAIN) == 2


@pytest.mark.parametrize("answer", [True, False])
def test_terminal_is_asked(answer: bool, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    deploy(cluster, PLAIN)
    Path(".env").unlink()
    monkeypatch.setattr(confirmation, "require_terminal", lambda: None)
    monkeypatch.setattr("typer.confirm", lambda *_, **__: answer)
    assert deploy(cluster, PLAIN) == (0 if answer else 1) and cluster.world.release.number == 1 + answer


_HARMLESS_ENTRIES = st.sampled_from(
    [
        Release("shop", 0, ReleaseKind.OUTSIDE, result=ReleaseResult.SUCCEEDED),
        Release("shop", 0, ReleaseKind.ROLLBACK, result=ReleaseResult.FAILED),
        Release("shop", 0, result=ReleaseResult.SUCCEEDED, env_files=(), selected=("shop_db",)),
        *(Release("shop", 0, result=it, env_files=()) for it in ReleaseResult if it is not ReleaseResult.SUCCEEDED),
    ]
)


@given(st.lists(_HARMLESS_ENTRIES))
def test_only_a_successful_deploy_of_the_service_replaces_its_record(later: list[Release]) -> None:
    files = (EnvFile(".env", ("SAMPLE",)),)
    history = [Release("shop", 0, result=ReleaseResult.SUCCEEDED, env_files=files), *later]
    newest_first = [evolve(it, number=number) for number, it in enumerate(history, 1)][::-1]
    assert find_recorded_files(newest_first, "shop_web") == files
