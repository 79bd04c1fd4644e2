"""Tests that an old build on one machine does not replace a newer release."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import define, evolve, field

from swarm.commands.services import image_archive, image_upload
from swarm.commands.services.image_archive import LocalImage
from swarm.commands.services.image_digests import replace_image, resolve_updated_image
from swarm.model.changes import Update
from swarm.model.specs import HostedImage, Platform, SharedName, UpdateConfig
from swarm.model.specs.services import get_image
from swarm.model.stacks import FailurePolicy
from swarm.model.states import FailureAction
from swarm.plan.images.leftovers import find_newer_image
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import ListNodes
from swarm.wire.messages.images import FindNewerImage, GetImageOrigin, ImageOrigin, LookUpImage, NewerImage
from tests.commands.stacks.test_unresolved_tags import NEW, OLD, RegistryCluster, deploy

SERVICES = {"web": "", "worker": "shop-web"}


@define
class Machine:
    """The machine that deploys, with one image named `shop-web`."""

    digest: str = ""
    tagged_at: float = 0.0
    uploaded: list[str] = field(factory=list)
    is_leader_old: bool = False


class Shop(RegistryCluster):
    machine: Machine

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        world, machine = self.world, self.machine
        match request:
            case FindNewerImage() if machine.is_leader_old:
                raise SwarmError(ErrorCode.INVALID, "no message 'images.find_newer' is known here")
            case FindNewerImage(services, digest, tag_age_s):
                found = find_newer_image(world.store, services, digest, tag_age_s, world.now)
                return found and NewerImage(*found)
            case GetImageOrigin() if machine.digest:
                return ImageOrigin(True, (), machine.digest, world.now - machine.tagged_at)
            case LookUpImage():
                return NEW
            case ListNodes():
                return ()
        return super().ask_or_raise(request, timeout_s)

    def release(self, digest: str, **options: Any) -> int:
        """Tag an image on the machine, and deploy it."""
        self.world.pass_time(60)
        self.machine.digest, self.machine.tagged_at = digest, self.world.now
        self.world.pass_time(60)
        return deploy(self, SERVICES, **options)

    def list_digests(self) -> list[str]:
        return [get_image(service.spec).partition("@")[2] for service in self.world.store.services()]


@pytest.fixture(params=["socket", "context:far"])
def shop(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Shop:
    """Return a cluster that runs `OLD`, as a node or a login sees it."""
    shop, machine = Shop(request.param), Machine()
    image = LocalImage("shop-web", "id", (), Platform(), ImageOrigin(is_built=True))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Shop, "machine", machine, raising=False)
    monkeypatch.setattr(image_archive, "find_local_image", lambda _: image if machine.digest else None)
    monkeypatch.setattr(image_archive, "find_tag_age_s", lambda _: shop.world.now - machine.tagged_at)
    monkeypatch.setattr(image_upload, "find_local_image", lambda _: image)
    monkeypatch.setattr(image_upload, "check_upload", lambda *_: machine.digest)
    monkeypatch.setattr(image_upload, "upload_image", lambda *_: machine.uploaded.append("") or machine.digest)
    monkeypatch.setattr("swarm.commands.stacks.deploy.build_images", lambda *_: None)
    assert shop.release(OLD) == 0
    return shop


def let_colleague_release(shop: Shop) -> None:
    tagged_at = shop.machine.tagged_at
    assert shop.release(NEW) == 0
    shop.machine.digest, shop.machine.tagged_at, shop.machine.uploaded = OLD, tagged_at, []


@pytest.mark.parametrize("plan", [False, True])
def test_changed_setting_keeps_the_newer_release(shop: Shop, plan: bool, capsys: pytest.CaptureFixture[str]) -> None:
    let_colleague_release(shop)
    capsys.readouterr()
    assert deploy(shop, {**SERVICES, "added": "shop-web"}, setting="b", plan=plan) == 0
    assert shop.list_digests() == [NEW] * (2 if plan else 3)
    assert not shop.machine.uploaded, "an upload would make the leftover the last pushed image"
    said = capsys.readouterr()
    assert said.err.count("the running image stays") == 1 and OLD[:19] not in said.out


def test_new_service_gets_the_image_that_the_stack_runs(shop: Shop) -> None:
    let_colleague_release(shop)
    assert deploy(shop, {"renamed": "shop-web"}) == 0 and shop.list_digests() == [NEW] * 3


def test_tag_releases_an_older_build(shop: Shop) -> None:
    let_colleague_release(shop)
    assert shop.release(OLD) == 0 and shop.list_digests() == [OLD, OLD]


def test_cached_build_releases_an_older_build(shop: Shop) -> None:
    let_colleague_release(shop)
    assert deploy(shop, SERVICES, build=True) == 0 and shop.list_digests() == [OLD, OLD]


@pytest.mark.parametrize(("wait_s", "is_released"), [(0, True), (86400, False)])
def test_last_of_three_overlapping_pipelines_is_released(shop: Shop, wait_s: float, is_released: bool) -> None:
    third, last = (f"sha256:{digit * 64}" for digit in "34")
    shop.world.pass_time(1)
    built_at = shop.world.now
    assert shop.release(NEW) == 0 and shop.release(third) == 0
    shop.machine.digest, shop.machine.tagged_at = last, built_at
    shop.world.pass_time(wait_s)
    assert deploy(shop, SERVICES) == 0 and shop.list_digests() == [last if is_released else third] * 2


def test_older_leader_behaves_as_before(shop: Shop) -> None:
    let_colleague_release(shop)
    shop.machine.is_leader_old = True
    assert deploy(shop, SERVICES) == 0 and shop.list_digests() == [OLD, OLD]


def test_each_service_keeps_its_own_image(shop: Shop) -> None:
    shop.world.edit("worker", image=f"shop-web:latest@{NEW}")
    assert deploy(shop, SERVICES, setting="b") == 0 and shop.list_digests() == [OLD, NEW]


@pytest.mark.parametrize("is_pushed", [False, True])
def test_changed_setting_does_not_undo_a_rollback(
    shop: Shop, is_pushed: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    assert shop.release(NEW) == 0
    if is_pushed:
        node, names = next(iter(shop.world.store.nodes())), (SharedName("shop-web:latest", shop.machine.tagged_at),)
        image = HostedImage(NEW, "shop-web:latest", 1, names=names)
        shop.world.commit(Update(evolve(node, description=evolve(node.description, images=(image,)))))
        shop.machine.digest = ""
    shop.world.roll_back_stack()
    shop.world.finish()
    assert deploy(shop, SERVICES, setting="b") == 0 and shop.list_digests() == [OLD, OLD]
    assert ("push it again" if is_pushed else "docker tag shop-web:latest shop-web:latest") in capsys.readouterr().err


@pytest.mark.parametrize("policy", [FailurePolicy.ROLLBACK, FailurePolicy.PAUSE])
def test_failed_release_can_be_repeated(shop: Shop, policy: FailurePolicy) -> None:
    shop.world.broken.add(f"shop-web:latest@{NEW}")
    assert shop.release(NEW, on_failure=policy) != 0
    shop.world.broken.clear()
    assert deploy(shop, SERVICES, setting="b") == 0 and shop.list_digests() == [NEW, NEW]


def test_update_that_rolled_itself_back_can_be_repeated(shop: Shop) -> None:
    image, tagged_at = f"shop-web:latest@{NEW}", shop.world.now
    update = evolve(shop.world.service("shop_web").spec.update or UpdateConfig(), failure_action=FailureAction.ROLLBACK)
    shop.world.broken.add(image)
    shop.world.pass_time(1)
    shop.world.edit("web", "@anna", image=image, update=update)
    shop.world.pass_time(120)
    assert shop.list_digests() == [OLD, OLD]
    assert find_newer_image(shop.world.store, ["shop_web"], NEW, shop.world.now - tagged_at, shop.world.now) is None


@pytest.mark.parametrize(("source", "digest"), [("", NEW), ("here", OLD)])
def test_service_update_needs_the_source_for_a_leftover(shop: Shop, source: str, digest: str) -> None:
    let_colleague_release(shop)
    stored = shop.world.service("shop_web").spec
    updated = resolve_updated_image(shop, stored, replace_image(stored, "shop-web"), set(), source, plan_only=False)
    assert get_image(updated) == f"shop-web:latest@{digest}"
