"""What people may ask for."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.control.permissions import Gate, permit, rule_for
from swarm.actors.control.services.writes import update_service
from swarm.ca.identity import Peer, PeerRole
from swarm.executors.programs import Program
from swarm.model.changes import Create, Update
from swarm.model.ids import FileNumber, Instant, RevisionNumber, Version
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ClusterFile, Network
from swarm.model.people import Access, Person
from swarm.model.specs import (
    Autoscale,
    ContainerSpec,
    DriverVolumeSpec,
    FileUse,
    Isolation,
    Measure,
    Mount,
    NetworkUse,
    ProcessSpec,
    ScaleMetric,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages import all as _declared  # noqa: F401  (declares every message)
from swarm.wire.messages.control import (
    CreateService,
    GetToken,
    ListServices,
    RemoveService,
    RollbackService,
    UpdateService,
)
from swarm.wire.messages.driver_volumes import CreateDriverVolume
from swarm.wire.messages.programs import RunProgram
from swarm.wire.messages.secrets import CreateFile, InspectFile, UpdateFile
from swarm.wire.registry import OPERATORS, PEOPLE, At, declared
from tests.actors.control.world import World
from tests.conftest import Golden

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


def test_what_an_admin_has_set_may_stay_as_it_is(world: World) -> None:
    tool = world.store.service_named("shop_tool")
    assert tool is not None
    assert not is_refused(world, ANNA, UpdateService(tool.id, Version(0), evolve(tool.spec, labels={"a": "b"})))
    other = evolve(tool.spec, task=TaskSpec(ProcessSpec(("sh",))))
    assert is_refused(world, ANNA, UpdateService(tool.id, Version(0), other))
    assert not is_refused(world, evolve(ANNA, has_power=True), UpdateService(tool.id, Version(0), other))


@pytest.mark.parametrize(
    ("name", "metric", "refused"),
    [
        ("shop_tool", ScaleMetric(Measure.COMMAND, 1, "id"), True),
        ("shop_tool", ScaleMetric(Measure.TOTAL, 1, "id"), True),
        ("shop_tool", ScaleMetric(Measure.CPU, 70), False),
        ("shop_web", ScaleMetric(Measure.URL, 1, "http://queue.example/length"), True),
        ("shop_web", ScaleMetric(Measure.COMMAND, 1, "id"), False),
    ],
)
def test_a_new_metric_gives_no_power(world: World, name: str, metric: ScaleMetric, refused: bool) -> None:
    """Its command runs beside each task, and its page is asked for by the node."""
    service = world.store.service_named(name)
    assert service is not None
    update = UpdateService(service.id, Version(0), evolve(service.spec, autoscale=Autoscale(1, 2, (metric,))))
    assert is_refused(world, ANNA, update) is refused
    assert not is_refused(world, evolve(ANNA, has_power=True), update)


@pytest.mark.parametrize("to", [None, RevisionNumber(1)])
@pytest.mark.parametrize(
    ("former", "refused"),
    [
        (spec("shop_old", evolve(IMAGE, isolation=Isolation(privileged=True))), True),
        (spec("shop_old", networks=(NetworkUse("bank_back"),)), True),
        (spec("shop_old", ContainerSpec("httpd")), False),
    ],
)
def test_a_rollback_brings_back_nothing_that_an_admin_has_taken_away(
    world: World, former: ServiceSpec, refused: bool, to: RevisionNumber | None
) -> None:
    service = world.store.service(world.service(former))
    world.apply(update_service(world.store, service.id, service.version, spec("shop_old"), "", Instant(1.0)))
    assert is_refused(world, ANNA, RollbackService("shop_old", to)) is refused
    assert not is_refused(world, ROOT, RollbackService("shop_old", to))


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
