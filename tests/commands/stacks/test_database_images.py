"""Tests that a moved tag restarts a database only on request."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.control.views import build_service_view
from swarm.commands.compose.selection import select_objects
from swarm.commands.services.image_digests import replace_image
from swarm.commands.stacks import images
from swarm.commands.stacks.deploy import DeployOptions
from swarm.commands.stacks.images import ResolveImagePolicy, pin_images
from swarm.model.changes import Create
from swarm.model.ids import NodeId, Slot
from swarm.model.specs import ServiceSpec
from swarm.model.specs.services import get_image
from swarm.model.states import Writers
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from tests.commands.services.test_image_upload import Login, read_shop
from tests.plan.volumes.world import World, database

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
DEFAULT = DeployOptions().resolve
FILE = "services: {db: {image: 'pg:17'}, dump: {image: 'pg:17'}, web: {image: 'app:latest'}}"


def pin(spec: ServiceSpec, digest: str) -> ServiceSpec:
    return spec if "@" in get_image(spec) else replace_image(spec, f"{get_image(spec)}@{digest}")


@pytest.mark.parametrize(
    ("text", "policy", "current", "expected"),
    [
        (FILE, DEFAULT, OLD, [OLD, OLD, OLD]),
        (FILE, DEFAULT, NEW, [OLD, OLD, NEW]),
        (FILE.replace("dump", "new"), DEFAULT, NEW, [OLD, OLD, NEW]),
        (FILE, ResolveImagePolicy.ALWAYS, NEW, [NEW, NEW, NEW]),
        (FILE.replace("17", "18"), DEFAULT, NEW, [NEW, NEW, NEW]),
        (FILE.replace("17", f"17@{NEW}"), DEFAULT, NEW, [NEW, NEW, NEW]),
        (FILE.replace("db: {", "db: {build: ., "), DEFAULT, NEW, [NEW, NEW, NEW]),
    ],
    ids=["unmoved", "moved", "new service", "always", "other tag", "pinned", "built"],
)
def test_database_keeps_its_digest_unless_the_user_asks(
    text: str,
    policy: ResolveImagePolicy,
    current: str,
    expected: list[str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    world = World("a")
    for spec in read_shop(FILE).services:
        world.create(ServiceSpec(spec.name, evolve(pin(spec, OLD).task, networks=())))
    monkeypatch.setattr(images, "resolve_image", lambda _, spec, *__, **___: pin(spec, current))
    stack = pin_images(
        Login("context:test"),
        read_shop(text),
        [*world.store.services()],
        resolve=policy,
        with_auth=False,
        build=False,
        plan=False,
        databases={"shop_db"},
    )
    assert [get_image(spec).partition("@")[2] for spec in stack.services] == expected
    assert ("--resolve-image always" in capsys.readouterr().err) == (expected[0] != current)


def test_partial_deploy_does_not_take_a_client_past_its_database(monkeypatch: pytest.MonkeyPatch) -> None:
    world, whole = World("a"), read_shop(FILE)
    for spec in whole.services:
        world.create(ServiceSpec(spec.name, evolve(pin(spec, OLD).task, networks=())))
    monkeypatch.setattr(images, "resolve_image", lambda _, spec, *__, **___: pin(spec, NEW))
    part = select_objects(whole, {spec.name for spec in whole.services} - {"shop_db"})
    options: dict[str, Any] = {"resolve": ResolveImagePolicy.AUTO, "with_auth": False, "build": False, "plan": False}
    stack = pin_images(Login("context:test"), part, [*world.store.services()], databases={"shop_db"}, **options)
    assert [get_image(spec).partition("@")[2] for spec in stack.services] == [OLD, NEW]


@pytest.mark.parametrize(
    ("content", "writers", "expected"),
    [
        (DirectoryContent.POSTGRESQL, Writers.AUTO, True),
        (DirectoryContent.FILES, Writers.AUTO, False),
        (DirectoryContent.FILES, Writers.ONE, True),
    ],
)
def test_uploads_do_not_make_a_service_a_database(content: DirectoryContent, writers: Writers, expected: bool) -> None:
    world = World("a")
    world.create(database(writers=writers))
    world.commit(Create(DataMount(NodeId("a"), DataMountKind.NAMED, "data", "db", Slot(1), "/data", content)))
    assert build_service_view(world.store, world.service("db")).has_exclusive_data is expected
