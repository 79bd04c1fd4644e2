"""Filtering of the replies that viewers and deployers receive."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.actors.control.replies import veil
from swarm.model.changes import Create
from swarm.model.ids import FileNumber, Instant, RevisionNumber, ServiceId
from swarm.model.objects import ClusterFile, Network, Revision
from swarm.model.people import Access, Person
from swarm.model.specs import (
    ContainerSpec,
    FileUse,
    ProcessSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind
from swarm.plan.narration import ClusterEvent
from swarm.wire.messages import all as _declared  # noqa: F401  (declares every message)
from swarm.wire.messages.control import (
    GetService,
    ListRevisions,
    ListServices,
    ServiceView,
)
from swarm.wire.messages.events import EventsSeen, FollowEvents
from swarm.wire.messages.secrets import FileView, ListFiles
from tests.actors.control.world import World

VIC = Person("vic")
ANNA = Person("anna", Access.DEPLOYER, ("shop",), since=Instant(100.0))
ROOT = Person("root", Access.ADMIN)
IMAGE = ContainerSpec("nginx", registry_auth="secret")


def spec(name: str, runtime: Any = IMAGE, **fields: Any) -> ServiceSpec:
    labels = fields.pop("labels", {})
    return ServiceSpec(name, TaskSpec(runtime, **fields), labels=labels)


@pytest.fixture
def world() -> World:
    world = World()
    for number, name in enumerate(("shop_back", "bank_back", "proxy"), 1):
        world.apply((Create(Network(name, number, f"10.{number}.0.0/16", is_attachable=name == "proxy")),))
    for name in ("shop_web", "bank"):
        world.service(spec(name))
    world.apply((Create(ClusterFile(FileKind.SECRET, "shop_vault", FileNumber(1), b"", driver="vault")),))
    world.task(world.service(spec("shop_tool", ProcessSpec(("true",)))), 1)
    return world


def test_nobody_sees_the_credentials_and_the_secrets_names_of_others(world: World) -> None:
    views = tuple([ServiceView(service, 0, 1) for service in world.store.services()])
    for person, seen in ((VIC, set()), (ANNA, {"shop_web"}), (ROOT, {"shop_web", "bank"})):
        answer = veil(person, ListServices(), views)
        found = {
            view.service.spec.name for view in answer if getattr(view.service.spec.task.runtime, "registry_auth", "")
        }
        assert found == seen and len(answer) == len(views)
        one = veil(person, GetService("bank"), next(view for view in views if view.service.spec.name == "bank"))
        assert bool(one.service.spec.task.runtime.registry_auth) is (person is ROOT)
    uses = (FileUse(FileKind.SECRET, "bank_key"), FileUse(FileKind.CONFIG, "bank_conf"))
    bank = Revision(ServiceId("b"), RevisionNumber(1), spec("bank", files=uses))
    assert veil(VIC, ListRevisions("bank"), (bank,))[0].spec.task.files == uses[1:], "secrets' names in a spec"
    assert veil(ROOT, ListRevisions("bank"), (bank,)) == (bank,)
    files = tuple([FileView(FileKind.SECRET, name, RevisionNumber(1), 1) for name in ("shop_key", "bank_key")])  # type: ignore[arg-type]
    assert [file.name for file in veil(ANNA, ListFiles(FileKind.SECRET), files)] == ["shop_key"]
    assert len(veil(ANNA, ListFiles(FileKind.CONFIG), files)) == 2
    events = [ClusterEvent("secret", "create", "", name, Instant(0.0)) for name in ("shop_key", "bank_key")]
    assert [event.name for event in veil(ANNA, FollowEvents(), EventsSeen(tuple(events))).events] == ["shop_key"]
