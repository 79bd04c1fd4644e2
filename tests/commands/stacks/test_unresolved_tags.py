"""Tests that a failed registry lookup is never taken for a tag that has not moved."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from swarm.commands.common.progress import WaitOptions
from swarm.commands.services import services
from swarm.commands.services.image_digests import replace_image
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.commands.stacks.images import ResolveImagePolicy
from swarm.executors.base import ExecutorError
from swarm.executors.docker import image_pulls
from swarm.model.specs import ImagePlatforms, Platform
from swarm.model.specs.services import get_image
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import GetService, ListServices, ServiceView
from swarm.wire.messages.images import FindNewerImage, GetImageOrigin, ImageOrigin, InspectRegistryImage, LookUpImage
from tests.commands.stacks.test_releases import Cluster

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
AUTO, ALWAYS, CHANGED = ResolveImagePolicy.AUTO, ResolveImagePolicy.ALWAYS, ResolveImagePolicy.CHANGED
LINUX = Platform(os="linux", architecture="amd64")
REFUSAL = ExecutorError("toomanyrequests")
Registry = dict[str, str | ImagePlatforms | ExecutorError]


class RegistryCluster(Cluster):
    """A cluster without local images and registry credentials, in which `shop_db` is a database."""

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        match request:
            case GetImageOrigin() | InspectRegistryImage():
                raise SwarmError(ErrorCode.NOT_FOUND, "not here")
            case LookUpImage():
                return ""
            case FindNewerImage():
                return None
            case GetService():
                return ServiceView(self.world.service("shop_web"), 1, 1)
        reply = super().ask_or_raise(request, timeout_s)
        if isinstance(request, ListServices):
            return [evolve(view, has_exclusive_data=view.service.spec.name == "shop_db") for view in reply]
        return reply


@pytest.fixture
def registry(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Registry:
    """Return the registry's answers by image name. The default is `OLD`."""
    answers: Registry = {}

    def inspect(image: str, *_: object) -> ImagePlatforms:
        if isinstance(answer := answers.get(image, OLD), ExecutorError):
            raise answer
        return answer if isinstance(answer, ImagePlatforms) else ImagePlatforms(answer)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(image_pulls, "inspect_registry_image", inspect)
    return answers


def deploy(cluster: Cluster, images: dict[str, str], setting: str = "a", keys: str = "", **options: Any) -> int:
    sources = {name: f"image: '{image}'" if image else "build: ." for name, image in images.items()}
    lines = [f"  {name}: {{{it}, network_mode: bridge, user: {setting}, {keys}}}" for name, it in sources.items()]
    Path("compose.yaml").write_text("\n".join(["services:", *lines]))
    try:
        deploy_stack(cluster, "shop", (), DeployOptions(**options), WaitOptions())
    except SystemExit as end:
        return int(end.code or 0)
    return 0


@pytest.mark.parametrize("plan", [False, True])
@pytest.mark.parametrize(
    ("image", "setting", "resolve", "code"),
    [
        ("r.test/web:latest", "a", AUTO, 1),
        ("r.test/web", "b", AUTO, 1),  # the new setting may be meant for the new image
        ("acme/web:main", "b", AUTO, 1),
        ("r.test/web:1", "a", AUTO, 1),  # only a moved tag could have been released
        ("r.test/web:1", "b", AUTO, 0),
        ("r.test/web:1.2.3", "a", AUTO, 0),
        ("r.test/web:sha-0a1b2c3", "a", AUTO, 0),
        ("redis:alpine", "a", AUTO, 0),
        ("redis:7", "b", ALWAYS, 1),
    ],
)
def test_failed_lookup_fails_the_deploy_that_relies_on_it(
    image: str,
    setting: str,
    resolve: ResolveImagePolicy,
    code: int,
    plan: bool,
    registry: Registry,
    capsys: pytest.CaptureFixture[str],
) -> None:
    cluster = RegistryCluster("socket")
    assert deploy(cluster, {"web": image}) == 0
    registry[image] = REFUSAL
    assert deploy(cluster, {"web": image}, setting, resolve=resolve, plan=plan) == (0 if plan else code)
    assert cluster.world.release.number == (2 if setting == "b" and not code and not plan else 1)
    said = capsys.readouterr().err
    assert "toomanyrequests" in said and "shop_web" in said and OLD[:19] in said and "pulls the image" not in said
    assert ("the deploy would fail" in said) == bool(plan and code)
    assert deploy(cluster, {"web": image}, setting, resolve=CHANGED) == 0


class UsedCluster(RegistryCluster):
    """A cluster to which `OLD` was once pushed under every name. The local engine may have it too."""

    origin = None

    def ask_or_raise(self, request, timeout_s):
        if isinstance(request, GetImageOrigin) and self.origin:
            return self.origin
        return OLD if isinstance(request, LookUpImage) else super().ask_or_raise(request, timeout_s)


@pytest.mark.parametrize("image", ["nginx:1", "acme/web:1", "r.test/web:1"])
@pytest.mark.parametrize("keys", ["", "build: ."])
@pytest.mark.parametrize("origin", [None, ImageOrigin(None, (OLD,), offered=OLD)])
def test_no_older_image_replaces_that_of_an_unreachable_registry(image, keys, origin, registry, monkeypatch):
    cluster, registry[image] = UsedCluster("socket"), ImagePlatforms(NEW, (LINUX,))
    cluster.world.add_node("c", executors=("docker",), platform=LINUX)
    assert deploy(cluster, {"web": image}, keys=keys) == 0
    monkeypatch.setattr(UsedCluster, "origin", origin)
    registry[image] = REFUSAL
    for setting in "bc":
        assert deploy(cluster, {"added": image, "web": image}, setting, keys) == 0
        assert {get_image(cluster.world.service(it).spec) for it in ("shop_web", "shop_added")} == {f"{image}@{NEW}"}


@pytest.mark.parametrize("other", [f"r.test/web:1@{OLD}", "r.test/web:2"])
def test_added_service_takes_no_digest_from_one_that_has_left_the_tag(other, registry, capsys):
    cluster = RegistryCluster("socket")
    cluster.world.add_node("c", executors=("docker",), platform=LINUX)
    registry["r.test/web:1"] = registry[other] = ImagePlatforms(OLD, (LINUX,))
    assert deploy(cluster, {"web": "r.test/web:1"}) == 0
    registry["r.test/web:1"] = REFUSAL
    assert deploy(cluster, {"added": "r.test/web:1", "web": other}) == 0
    assert get_image(cluster.world.service("shop_added").spec) == "r.test/web:1"
    assert "toomanyrequests" in capsys.readouterr().err


def test_respelled_image_name_does_not_hide_a_failed_lookup(registry):
    cluster, registry["acme/web:latest"] = RegistryCluster("socket"), ImagePlatforms(OLD, (Platform(),))
    assert deploy(cluster, {"web": "acme/web:latest"}) == 0
    registry["docker.io/acme/web:latest"] = REFUSAL
    assert deploy(cluster, {"web": "docker.io/acme/web:latest"}) == 1


def test_added_service_shares_the_digest_of_one_whose_image_name_is_respelled(registry):
    cluster, registry["nginx:1"] = RegistryCluster("socket"), ImagePlatforms(OLD, (LINUX,))
    cluster.world.add_node("c", executors=("docker",), platform=LINUX)
    assert deploy(cluster, {"web": "nginx:1"}) == 0
    registry["docker.io/library/nginx:1"] = REFUSAL
    assert deploy(cluster, dict.fromkeys(["added", "web"], "docker.io/library/nginx:1")) == 0
    assert all(get_image(cluster.world.service(it).spec).endswith(OLD) for it in ("shop_added", "shop_web"))


def test_pushed_image_replaces_one_that_its_registry_no_longer_has(registry):
    cluster, registry["acme/web:1"] = UsedCluster("socket"), ImagePlatforms(NEW, (Platform(),))
    assert deploy(cluster, {"web": "acme/web:1"}) == 0
    registry["acme/web:1"] = ExecutorError("manifest unknown")
    assert deploy(cluster, {"web": "acme/web:1"}) == 0
    assert get_image(cluster.world.service("shop_web").spec).endswith(OLD)


@pytest.mark.parametrize("error", [REFUSAL, image_pulls.RegistryTimeout("no answer")])
def test_new_migration_is_not_released_with_the_old_application(error: ExecutorError, registry: Registry) -> None:
    cluster, images = RegistryCluster("socket"), {"migrate": "r.test/migrate:2", "web": "r.test/web:2"}
    deploy(cluster, images)
    registry |= {"r.test/migrate:2": NEW, "r.test/web:2": error}
    assert deploy(cluster, images) == 1 and cluster.world.release.number == 1


def test_unrelated_image_does_not_hold_up_a_moved_tag(registry: Registry) -> None:
    cluster, images = RegistryCluster("socket"), {"web": "r.test/web:latest", "charts": "acme/charts:11"}
    deploy(cluster, images)
    registry |= {"r.test/web:latest": NEW, "acme/charts:11": REFUSAL}
    assert deploy(cluster, images) == 0 and cluster.world.images("web") == [f"r.test/web:latest@{NEW}"]


@pytest.mark.parametrize(
    ("old", "new", "code"),
    [
        ("r.test/web:1.2.3", "r.test/web:1.2.4", 0),
        ("acme/web:1.2.3", "acme/web:1.2.4", 1),  # the same account may release both together
        ("redis:7", "redis:8", 1),  # this is not the user's application
        ("r.test/web:1", "r.test/web:1", 1),  # a vendor may have moved this tag
    ],
)
def test_vendors_latest_tag_does_not_hold_up_a_named_release(old: str, new: str, code: int, registry: Registry) -> None:
    cluster = RegistryCluster("socket")
    deploy(cluster, {"web": old, "charts": "acme/charts"})
    registry |= {new: NEW, "acme/charts": REFUSAL}
    assert deploy(cluster, {"web": new, "charts": "acme/charts"}) == code


@pytest.mark.parametrize(("digest", "code"), [(NEW, 0), (OLD, 1)])
def test_vendors_latest_tag_does_not_hold_up_a_new_build(
    digest: str, code: int, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, builds = RegistryCluster("socket"), [digest, OLD]
    monkeypatch.setattr("swarm.commands.stacks.deploy.build_images", lambda *_: None)
    monkeypatch.setattr(
        "swarm.commands.stacks.images._pin_fresh_build",
        lambda _, spec, plan: replace_image(spec, f"shop-web:latest@{builds.pop()}"),
    )
    images = {"web": "", "charts": "acme/charts"}
    assert deploy(cluster, images, build=True) == 0
    registry["acme/charts"] = REFUSAL
    assert deploy(cluster, images, build=True) == code


def test_database_that_keeps_its_image_anyway_needs_no_lookup(
    registry: Registry, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster, images = RegistryCluster("socket"), {"db": "r.test/db:latest"}
    deploy(cluster, images)
    registry["r.test/db:latest"] = REFUSAL
    assert deploy(cluster, images) == 0 and "toomanyrequests" not in capsys.readouterr().err


def test_image_that_no_registry_ever_had_is_still_deployed(
    registry: Registry, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster, images = RegistryCluster("socket"), {"web": "acme/loaded:latest"}
    registry["acme/loaded:latest"] = REFUSAL
    assert deploy(cluster, images) == 0 and "each node uses its local image" in capsys.readouterr().err
    assert deploy(cluster, images) == 0 and "no task is replaced for a newer image" in capsys.readouterr().err


def test_service_update_does_not_drop_the_digest(registry: Registry, capsys: pytest.CaptureFixture[str]) -> None:
    cluster = RegistryCluster("socket")
    deploy(cluster, {"web": "r.test/web"})
    registry["r.test/web"] = REFUSAL
    with pytest.raises(SystemExit, match="1"):
        services.update(cluster, "shop_web", {"image": "r.test/web"}, (), False, WaitOptions())
    assert "--no-resolve-image" in capsys.readouterr().err
