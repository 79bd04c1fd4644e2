"""Which requests each user role is permitted to make."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.control.user_permissions import PermissionGate, authorize_message
from swarm.ca.identity import Peer, PeerRole
from swarm.executors.exec import ExecSpec
from swarm.model.changes import Create, Update
from swarm.model.ids import FileNumber, Instant, Version
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ClusterFile, Network
from swarm.model.one_off import OneOffSpec
from swarm.model.specs import (
    ContainerSpec,
    CsiVolumeSpec,
    FileReference,
    Isolation,
    Mount,
    NetworkAttachment,
    ProcessSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind
from swarm.model.users import User, UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages import all as _declared  # noqa: F401  (declares every message)
from swarm.wire.messages.control import (
    CreateService,
    GetToken,
    ListServices,
    RemoveService,
    UpdateService,
)
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.secrets import CreateFile, InspectFile, UpdateFile
from swarm.wire.permissions import get_rule
from swarm.wire.registry import OPERATORS, USERS, At, list_declarations
from tests.conftest import Golden
from tests.plan.requests.world import World

VIC = User("vic")
ANNA = User("anna", UserRole.DEPLOYER, ("shop",), since=Instant(100.0))
ROOT = User("root", UserRole.ADMIN)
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


def is_refused(world: World, person: User, message: Any) -> bool:
    try:
        authorize_message(world.store, person, message)
    except SwarmError as error:
        assert error.code is ErrorCode.DENIED and person.name in error.text
        return True
    return False


def test_permission_matrix_matches_the_golden_file(golden: Golden) -> None:
    """Covers every message that may reach a manager's actors, for every role. A new message is admin-only until it gets
    a rule.
    """
    lines = []
    for message in list_declarations():
        if message.roles == OPERATORS and message.at is not At.NODE:
            needed = get_rule(message.cls).access
            may = ["yes" if access >= needed else "-" for access in UserRole]
            lines.append(f"{message.tag:28}{''.join(f'{word:10}' for word in may)}".rstrip())
    head = f"{'':28}{''.join(f'{access.name.lower():10}' for access in UserRole)}".rstrip()
    golden("people_rights.txt", "\n".join([head, *lines]) + "\n")
    assert all(
        get_rule(message.cls).access is UserRole.VIEWER for message in list_declarations() if message.roles == USERS
    )


@pytest.mark.parametrize(
    "message",
    [
        CreateService(spec("bank2")),
        CreateService(spec("shop_x", ProcessSpec(("true",)))),
        CreateService(spec("shop_x", files=(FileReference(FileKind.SECRET, "bank_key"),))),
        CreateService(spec("shop_x", files=(FileReference(FileKind.CONFIG, "bank_conf"),))),
        CreateService(spec("shop_x", networks=(NetworkAttachment("bank_back"),))),
        CreateService(spec("shop_x", evolve(IMAGE, mounts=(Mount("/d", "bank_data"),)))),
        CreateService(spec("shop_x", labels={STACK_LABEL: "bank"})),
        CreateService(spec("shop_x", evolve(IMAGE, isolation=Isolation(network_of="service:bank")))),
        CreateService(spec("shop_x", evolve(IMAGE, isolation=Isolation(network_of="container:bank.1")))),
        RemoveService("bank"),
        CreateCsiVolume(CsiVolumeSpec("shop_x", "disk", secrets={"key": "bank_key"})),
        CreateCsiVolume(CsiVolumeSpec("shop_x", "disk", handle="vol-of-the-bank")),
        CreateFile(FileKind.SECRET, "bank_key", b""),
        CreateFile(FileKind.SECRET, "shop_key", b"", driver="vault"),
        UpdateFile(FileKind.SECRET, "shop_vault", labels={"path": "bank/key"}),
        InspectFile(FileKind.SECRET, "bank_key"),
        RunExec("bank", ExecSpec(("sh",)), ""),
        RunExec("bank", OneOffSpec(("sh",)), ""),
        RunExec("shop_tool", OneOffSpec(("sh",)), ""),
        RunExec("shop_tool", ExecSpec(("sh",)), ""),  # a plain process
        RunExec("shop_web", ExecSpec(("sh",), privileged=True), ""),
    ],
)
def test_deployer_cannot_access_other_stacks(world: World, message: Any) -> None:
    assert is_refused(world, ANNA, message)
    assert not is_refused(world, ROOT, message)
    assert is_refused(world, VIC, message)


@pytest.mark.parametrize(
    "message",
    [
        CreateService(spec("shop_x", files=(FileReference(FileKind.SECRET, "shop_key"),))),
        CreateService(spec("shop_x", networks=(NetworkAttachment("shop_back"), NetworkAttachment("proxy")))),
        CreateService(spec("shop_x", evolve(IMAGE, mounts=(Mount("/d", "shop_data"), Mount("/e"))))),
        CreateService(spec("shop_x", labels={STACK_LABEL: "shop"})),
        CreateService(spec("shop_x", evolve(IMAGE, isolation=Isolation(network_of="service:shop_web")))),
        RemoveService("shop_web"),
        CreateCsiVolume(CsiVolumeSpec("shop_x", "disk")),
        CreateFile(FileKind.SECRET, "shop_key", b""),
        RunExec("shop_web", ExecSpec(("sh",)), ""),
        RunExec("shop_web", OneOffSpec(("sh",), user="root", env=("A=1",), entrypoint=("env",)), ""),
    ],
)
def test_deployer_can_change_their_own_stack(world: World, message: Any) -> None:
    assert not is_refused(world, ANNA, message)
    assert is_refused(world, VIC, message)


def test_deployer_cannot_rename_a_service_into_or_out_of_their_stack(world: World) -> None:
    bank, shop = world.store.get_service_by_name("bank"), world.store.get_service_by_name("shop_web")
    assert bank is not None and shop is not None
    assert is_refused(world, ANNA, UpdateService(bank.id, Version(0), spec("shop_web")))
    assert is_refused(world, ANNA, UpdateService(shop.id, Version(0), spec("bank")))


def test_removed_user_and_outdated_certificate_are_rejected(world: World) -> None:
    gate = PermissionGate(lambda: world.store)
    peer = Peer(PeerRole.PERSON, "anna", "c", valid_from=100.0)
    with pytest.raises(SwarmError, match="no longer valid"):
        gate.admit(peer, ListServices())
    assert world.store.cluster is not None
    world.apply((Update(evolve(world.store.cluster, people=(ANNA,))),))
    gate.admit(peer, ListServices())
    # forwarded by a manager, which has already checked the certificate
    gate.admit(evolve(peer, valid_from=0.0), ListServices())
    with pytest.raises(SwarmError, match="no longer valid"):
        gate.admit(evolve(peer, valid_from=99.0), ListServices())
    with pytest.raises(SwarmError, match="requires an admin"):
        gate.admit(peer, GetToken(role=None))  # type: ignore[arg-type]
