"""Tests that `swarm stack deploy NAME SERVICE...` changes no other service."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from swarm.cli import app
from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.compose import selection
from swarm.commands.stacks import images, releases
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.commands.stacks.images import ResolveImagePolicy
from swarm.model.ids import NodeId
from swarm.model.specs import Replicated
from swarm.model.specs.services import get_image
from swarm.model.stacks import FailurePolicy, PathKind, PathRecord, ReleaseKind, ReleaseResult
from swarm.plan.requests.services import update_service
from tests.commands.services.test_image_upload import read_shop
from tests.commands.stacks import test_stack
from tests.commands.stacks.test_releases import Cluster

FILE = """
services:
  db: {image: "db:$V", network_mode: bridge}
  migrate: {image: "migrate:$V", restart: "no", network_mode: bridge, depends_on: [db]}
  web:
    image: "web:$V"
    network_mode: bridge
    depends_on: {db: {}, migrate: {condition: service_completed_successfully}}
  mail.worker: {image: "worker:$V", network_mode: bridge}
  debug: {image: "debug:$V", network_mode: bridge, profiles: [tools]}
"""


@pytest.fixture(autouse=True)
def directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    Path("compose.yaml").write_text(FILE)


def deploy(cluster: Context, version: int, *services: str, detach: bool = False, **fields: Any) -> int:
    """Deploy these services with the variable `V`, and return the exit code."""
    Path(".env").write_text(f"V={version}")
    options = DeployOptions(resolve=ResolveImagePolicy.NEVER, services=services, **fields)
    try:
        deploy_stack(cluster, "shop", (), options, WaitOptions(detach=detach))
    except SystemExit as end:
        return int(end.code or 0)
    return 0


def list_images(cluster: Cluster) -> str:
    return " ".join(sorted(get_image(service.spec) for service in cluster.world.store.services()))


@pytest.fixture
def cluster(directory: None) -> Cluster:
    cluster = Cluster("socket")
    assert deploy(cluster, 1) == 0
    return cluster


@pytest.mark.parametrize(
    ("services", "with_dependencies", "expected"),
    [
        (["web"], True, "db:1 migrate:2 web:2 worker:1"),
        (["web"], False, "db:1 migrate:1 web:2 worker:1"),
        (["mail.worker", "shop_db", "db"], True, "db:2 migrate:1 web:1 worker:2"),
        (["migrate"], True, "db:1 migrate:2 web:1 worker:1"),
        (["debug"], True, "db:1 debug:2 migrate:1 web:1 worker:1"),
    ],
)
def test_only_the_selected_services_and_their_jobs_change(
    cluster: Cluster, services: list[str], with_dependencies: bool, expected: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert deploy(cluster, 2, *services, with_dependencies=with_dependencies) == 0
    assert list_images(cluster) == expected and "--prune" not in capsys.readouterr().err


def test_first_deploy_brings_the_missing_dependencies() -> None:
    cluster = Cluster("socket")
    assert deploy(cluster, 1, "web") == 0 and list_images(cluster) == "db:1 migrate:1 web:1"


def test_rollbacks_to_and_from_a_partial_release_keep_the_other_services(cluster: Cluster) -> None:
    deploy(cluster, 2, "web")
    deploy(cluster, 3)
    releases.roll_back(cluster, "shop", 2, False, WaitOptions())
    assert list_images(cluster) == "db:1 migrate:2 web:2 worker:1"
    tasks = cluster.world.tasks("shop_db")
    releases.roll_back(cluster, "shop", 1, False, WaitOptions())
    assert list_images(cluster) == "db:1 migrate:1 web:1 worker:1" and cluster.world.tasks("shop_db") == tasks


def test_automatic_rollback_does_not_undo_an_earlier_failure_of_other_services(cluster: Cluster) -> None:
    cluster.world.broken |= {"migrate:2", "worker:3"}
    assert deploy(cluster, 2) == 1 and list_images(cluster) == "db:2 migrate:2 web:1 worker:1"
    assert deploy(cluster, 3, "mail.worker", on_failure=FailurePolicy.ROLLBACK) == 1
    assert cluster.world.release.result is ReleaseResult.ROLLED_BACK
    assert list_images(cluster) == "db:2 migrate:2 web:1 worker:1"


@pytest.mark.parametrize("is_scaled", [False, True])
def test_failed_update_of_another_service_does_not_become_a_rollback_target(cluster: Cluster, is_scaled: bool) -> None:
    cluster.world.broken.add("worker:2")
    assert deploy(cluster, 2, "mail.worker") == 1 and deploy(cluster, 3, "db") == 0
    if is_scaled:
        web = cluster.world.service("shop_web")
        scaled = evolve(web.spec, mode=Replicated(2))
        cluster.world.commit(
            *update_service(cluster.world.store, web.id, web.version, scaled, NodeId("a"), cluster.world.now)
        )
        cluster.world.pass_time(10)
        assert cluster.world.release.kind is ReleaseKind.OUTSIDE
    assert deploy(cluster, 4) == 0
    releases.roll_back(cluster, "shop", None, False, WaitOptions())
    assert list_images(cluster) == "db:3 migrate:1 web:1 worker:1"


def test_failed_update_of_another_service_does_not_make_a_rollback_skip_a_release(cluster: Cluster) -> None:
    cluster.world.broken |= {"worker:2", "db:4"}
    assert deploy(cluster, 2, "mail.worker") == 1 and deploy(cluster, 3, "db") == 0
    assert deploy(cluster, 4, "db", on_failure=FailurePolicy.ROLLBACK) == 1
    assert list_images(cluster) == "db:3 migrate:1 web:1 worker:2"


def test_running_release_of_other_services_is_not_superseded(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(releases, "wait_for_deploy", lambda *_, **__: None)
        deploy(cluster, 2)
    assert deploy(cluster, 3, "web") == 1 and cluster.world.finish().number == 2
    assert list_images(cluster) == "db:2 migrate:2 web:2 worker:2"


@pytest.mark.parametrize(("name", "advice"), [("wbe", "did you mean web?"), ("x", "it has db,"), ("a.yml", "-f a.yml")])
def test_unknown_service_changes_nothing(
    cluster: Cluster, name: str, advice: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert deploy(cluster, 2, "db", name) == 2 and advice in capsys.readouterr().err
    assert cluster.world.release.number == 1


@pytest.mark.parametrize("arguments", ["web --prune", "--no-deps"])
def test_contradictory_options_are_usage_errors(arguments: str) -> None:
    done = CliRunner().invoke(app, f"stack deploy shop --socket missing.sock {arguments}".split())
    assert done.exit_code == 2 and arguments.split()[-1] in done.output


def test_variable_of_another_service_need_not_be_set(cluster: Cluster) -> None:
    Path("compose.yaml").write_text(FILE.replace("worker:$V", "worker:2"))
    Path(".env").unlink()
    options = DeployOptions(resolve=ResolveImagePolicy.NEVER, services=("mail.worker",))
    Path("compose.yaml").write_text(Path("compose.yaml").read_text().replace("$V", "${V:-0}"))
    deploy_stack(cluster, "shop", (), options, WaitOptions())
    with pytest.raises(SystemExit):  # the other services still have their values from the file
        deploy_stack(cluster, "shop", (), evolve(options, services=()), WaitOptions())
    assert list_images(cluster) == "db:1 migrate:1 web:1 worker:2"


# --- builds --------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(("service", "built"), [("worker", "web.app"), ("api", "api"), ("db", None)])
def test_only_the_images_of_the_selected_services_are_built(
    service: str, built: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = 'echo "$@" >seen; exit 1'
    monkeypatch.setattr(images, "_find_compose_command", lambda: ("/bin/sh", "-c", script, "compose"))
    services = "web.app: {build: ., image: app}, worker: {image: 'app:latest'}, api: {build: api}, db: {image: db}"
    Path("compose.yaml").write_text(f"services: {{{services}}}")
    assert deploy(test_stack.Cluster(""), 1, service, build=True) == (1 if built else 0)
    assert Path("seen").read_text().endswith(f" build {built}\n") if built else not Path("seen").exists()


def test_release_that_began_during_the_build_is_not_superseded(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("compose.yaml").write_text(FILE.replace('"db:$V",', '"db:$V", build: .,'))
    monkeypatch.setattr(releases, "wait_for_deploy", lambda *_, **__: None)
    monkeypatch.setattr("swarm.commands.stacks.deploy.build_images", lambda *_: deploy(cluster, 2))
    monkeypatch.setattr(images, "_pin_fresh_build", lambda _, spec, *__: spec)
    assert deploy(cluster, 3, "db", build=True) == 1 and cluster.world.finish().number == 2


# --- shared objects, with a leader that has no releases ------------------------------------------------------------
SHARED = """
services:
  web: {image: "web:$V", secrets: [own, shared], x-routes: ["shop.test:80"]}
  api: {image: "api:$V", secrets: [other, shared], networks: [back], x-routes: [{host: shop.test, path: /api, port: 80, allow: [10.0.0.0/8]}]}
networks: {back: {}}
secrets: {own: {file: own}, other: {file: other}, shared: {file: shared}}
"""  # noqa: E501  # a line for each service


@pytest.fixture
def older(directory: None, monkeypatch: pytest.MonkeyPatch) -> test_stack.Cluster:
    monkeypatch.setattr(releases, "wait_for_deploy", lambda *_, **__: None)
    Path("compose.yaml").write_text(SHARED)
    for name in ("own", "other", "shared"):
        Path(name).write_text("one")
    cluster = test_stack.Cluster("")
    assert deploy(cluster, 1) == 0
    cluster.changes.clear()
    return cluster


def test_selected_service_gets_only_its_own_objects_and_keeps_the_rule_of_its_host(older: test_stack.Cluster) -> None:
    api = older.services["id-shop_api"]
    Path("own").write_text("two")
    Path("other").write_text("two")
    assert deploy(older, 2, "web") == 0 and older.services["id-shop_api"] == api
    assert {name: data for (_, name), data in older.contents.items() if data != b"one"} == {"shop_own": b"two"}
    web = older.services["id-shop_web"].spec
    assert get_image(web) == "web:2" and web.routes[0].allow == ("10.0.0.0/8",)


@pytest.mark.parametrize(
    ("file", "text", "reason"),
    [
        ("shared", "two", "secret shop_shared has new content"),
        ("compose.yaml", SHARED.replace("/8", "/16"), "the `allow` rule of shop.test changes"),
        ("compose.yaml", SHARED.replace(", allow: [10.0.0.0/8]", ""), "the `allow` rule of shop.test changes"),
        ("compose.yaml", SHARED.replace(', x-routes: ["shop.test:80"]', "").replace("path: /api, ", ""), "moves to"),
    ],
    ids=["secret", "changed rule", "removed rule", "route"],
)
def test_change_that_concerns_another_service_needs_that_service_too(
    older: test_stack.Cluster, file: str, text: str, reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path(file).write_text(text)
    assert deploy(older, 2, "web") == 1 and older.changes == []
    assert any(reason in line and line.endswith("shop_api") for line in capsys.readouterr().err.splitlines())
    assert deploy(older, 2, "web", "api") == 0


# --- paths and volumes ---------------------------------------------------------------------------------------------
MOUNTS = """
services:
  web: {image: web, volumes: ["./site:/site", "media:/media"]}
  cache: {image: cache, volumes: ["./site/cache:/cache"]}
  db: {image: db, volumes: ["./conf:/conf", "rows:/rows"]}
volumes: {media: {x-backup: {to: off}}, rows: {x-backup: {to: off}}}
"""


@given(st.sets(st.sampled_from(["shop_web", "shop_cache", "shop_db"]), min_size=1))
def test_every_service_is_selected_or_left_out_with_its_volumes(names: set[str]) -> None:
    whole = read_shop(MOUNTS)
    part = selection.select_objects(selection.limit_paths(whole, names), names)
    assert {it.name for it in part.services} == names == {it.name for it in whole.services} - set(part.left_out)
    assert ("shop_rows" in [it.name for it in part.backups]) == ("shop_db" in names)
    # Without the nested path, the other service's data would be shipped as a part of `./site`.
    expected = ["./site", "./site/cache"] * (names != {"shop_db"}) + ["./conf"] * ("shop_db" in names)
    assert [path.key for path in part.paths] == expected


@pytest.mark.parametrize(
    ("is_written", "origin", "is_refused"), [(True, "", True), (False, "/conf", True), (False, "", False)]
)
def test_data_of_a_path_does_not_move_away_from_another_service(
    is_written: bool, origin: str, is_refused: bool
) -> None:
    whole = read_shop(MOUNTS)
    old = PathRecord("./conf", PathKind.BIND, "/conf", is_written=is_written)
    stack = evolve(
        whole, path_records=(PathRecord("./conf", PathKind.VOLUME, "shop_conf", "./conf", origin=origin), old)
    )
    assert [it.services for it in selection.find_moved_paths(stack, whole.services)] == [("shop_db",)] * is_refused


def test_rollback_after_scaling_undoes_the_partial_deploy_beside_a_failed_update(cluster: Cluster) -> None:
    world = cluster.world
    world.broken.add("worker:2")
    assert deploy(cluster, 2, "mail.worker") == 1 and deploy(cluster, 3, "web") == 0
    web = world.service("shop_web")
    scaled = evolve(web.spec, mode=Replicated(2))
    world.commit(*update_service(world.store, web.id, web.version, scaled, NodeId("a"), world.now))
    world.pass_time(10)
    releases.roll_back(cluster, "shop", None, False, WaitOptions())
    assert "web:1" in list_images(cluster)


def test_failed_migration_does_not_become_a_rollback_target(cluster: Cluster) -> None:
    cluster.world.broken |= {"migrate:2", "web:4"}
    assert deploy(cluster, 2) == 1 and deploy(cluster, 3, "mail.worker") == 0
    assert deploy(cluster, 4, on_failure=FailurePolicy.ROLLBACK) == 1
    assert "migrate:1" in list_images(cluster)
