"""What people may ask for."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.control.user_permissions import Gate, permit, rule_for
from swarm.ca.identity import Peer, PeerRole
from swarm.executors.exec import Program
from swarm.model.changes import Create, Update
from swarm.model.ids import FileNumber, Instant, Version
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ClusterFile, Network
from swarm.model.specs import (
    ContainerSpec,
    DriverVolumeSpec,
    FileUse,
    Isolation,
    Mount,
    NetworkUse,
    ProcessSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind
from swarm.model.users import Access, Person
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages import all as _declared  # noqa: F401  (declares every message)
from swarm.wire.messages.control import (
    CreateService,
    GetToken,
    ListServices,
    RemoveService,
    UpdateService,
)
from swarm.wire.messages.csi_volumes import CreateDriverVolume
from swarm.wire.messages.exec import RunProgram
from swarm.wire.messages.secrets import CreateFile, InspectFile, UpdateFile
from swarm.wire.registry import OPERATORS, PEOPLE, At, declared
from tests.conftest import Golden
from tests.plan.requests.world import World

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


def is_refused(world: World, person: Person, message: Any) -> bool:
    try:
        permit(world.store, person, message)
    except SwarmError as error:
        assert error.code is ErrorCode.DENIED and person.name in error.text
        return True
    return False


def test_the_matrix(golden: Golden) -> None:
    """Each message that may reach a manager's actors, and each role. A new message is for admins until it gets a rule."""
    lines = []
    for message in declared():
        if message.roles == OPERATORS and message.at is not At.NODE:
            needed = rule_for(message.cls).access
            may = ["yes" if access >= needed else "-" for access in Access]
            lines.append(f"{message.tag:28}{''.join(f'{word:10}' for word in may)}".rstrip())
    head = f"{'':28}{''.join(f'{access.name.lower():10}' for access in Access)}".rstrip()
    golden("people_rights.txt", "\n".join([head, *lines]) + "\n")
    assert all(rule_for(message.cls).access is Access.VIEWER for message in declared() if message.roles == PEOPLE)


@pytest.mark.parametrize(
    "message",
    [
        CreateService(spec("bank2")),
        CreateService(spec("shop_x", ProcessSpec(("true",)))),
        CreateService(spec("shop_x", files=(FileUse(FileKind.SECRET, "bank_key"),))),
        CreateService(spec("shop_x", files=(FileUse(FileKind.CONFIG, "bank_conf"),))),
        CreateService(spec("shop_x", networks=(NetworkUse("bank_back"),))),
        CreateService(spec("shop_x", evolve(IMAGE, mounts=(Mount("/d", "bank_data"),)))),
        CreateService(spec("shop_x", labels={STACK_LABEL: "bank"})),
        CreateService(spec("shop_x", evolve(IMAGE, isolation=Isolation(network_of="service:bank")))),
        CreateService(spec("shop_x", evolve(IMAGE, isolation=Isolation(network_of="container:bank.1")))),
        RemoveService("bank"),
        CreateDriverVolume(DriverVolumeSpec("shop_x", "disk", secrets={"key": "bank_key"})),
        CreateDriverVolume(DriverVolumeSpec("shop_x", "disk", handle="vol-of-the-bank")),
        CreateFile(FileKind.SECRET, "bank_key", b""),
        CreateFile(FileKind.SECRET, "shop_key", b"", driver="vault"),
        UpdateFile(FileKind.SECRET, "shop_vault", labels={"path": "bank/key"}),
        InspectFile(FileKind.SECRET, "bank_key"),
        RunProgram("bank", Program(("sh",)), ""),
        RunProgram("shop_tool", Program(("sh",)), ""),  # a plain process
        RunProgram("shop_web", Program(("sh",), privileged=True), ""),
    ],
)
def test_a_deployer_cannot_reach_into_other_stacks(world: World, message: Any) -> None:
    assert is_refused(world, ANNA, message)
    assert not is_refused(world, ROOT, message)
    assert is_refused(world, VIC, message)


@pytest.mark.parametrize(
    "message",
    [
        CreateService(spec("shop_x", files=(FileUse(FileKind.SECRET, "shop_key"),))),
        CreateService(spec("shop_x", networks=(NetworkUse("shop_back"), NetworkUse("proxy")))),
        CreateService(spec("shop_x", evolve(IMAGE, mounts=(Mount("/d", "shop_data"), Mount("/e"))))),
        CreateService(spec("shop_x", labels={STACK_LABEL: "shop"})),
        CreateService(spec("shop_x", evolve(IMAGE, isolation=Isolation(network_of="service:shop_web")))),
        RemoveService("shop_web"),
        CreateDriverVolume(DriverVolumeSpec("shop_x", "disk")),
        CreateFile(FileKind.SECRET, "shop_key", b""),
        RunProgram("shop_web", Program(("sh",)), ""),
    ],
)
def test_a_deployer_changes_what_belongs_to_them(world: World, message: Any) -> None:
    assert not is_refused(world, ANNA, message)
    assert is_refused(world, VIC, message)


def test_a_service_cannot_be_renamed_into_or_out_of_reach(world: World) -> None:
    bank, shop = world.store.service_named("bank"), world.store.service_named("shop_web")
    assert bank is not None and shop is not None
    assert is_refused(world, ANNA, UpdateService(bank.id, Version(0), spec("shop_web")))
    assert is_refused(world, ANNA, UpdateService(shop.id, Version(0), spec("bank")))


def test_a_removed_person_and_an_old_certificate_are_refused(world: World) -> None:
    gate = Gate(lambda: world.store)
    peer = Peer(PeerRole.PERSON, "anna", "c", valid_from=100.0)
    with pytest.raises(SwarmError, match="no longer counts"):
        gate.admit(peer, ListServices())
    assert world.store.cluster is not None
    world.apply((Update(evolve(world.store.cluster, people=(ANNA,))),))
    gate.admit(peer, ListServices())
    gate.admit(evolve(peer, valid_from=0.0), ListServices())  # forwarded by a manager, which has looked at that
    with pytest.raises(SwarmError, match="no longer counts"):
        gate.admit(evolve(peer, valid_from=99.0), ListServices())
    with pytest.raises(SwarmError, match="takes an admin"):
        gate.admit(peer, GetToken(role=None))  # type: ignore[arg-type]
