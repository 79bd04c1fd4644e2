"""Tests that tasks get GPUs of the right vendor, and that no GPU is reserved twice."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.common.gpus import parse_gpu_request
from swarm.model.features import Feature
from swarm.model.specs import (
    ContainerSpec,
    GenericResource,
    Global,
    Gpu,
    ResourceRequirements,
    Resources,
    ServiceSpec,
)
from swarm.model.states import NodeState
from swarm.model.versions import compute_message_version, compute_spec_version
from swarm.plan.requests.services import check_spec
from swarm.plan.scheduler.explain import explain_spec_placement
from swarm.wire.messages.control import CreateService
from tests.plan.scheduler.test_host_privileges import change, service
from tests.plan.volumes.world import World

OLDER = Feature.GPU_VENDORS - 1
CARD = Gpu("GPU-5fd4f087-86f3-7a43-b711-4771313afc50", "nvidia")
SECOND_CARD = Gpu("GPU-0f9ea8f2-3b8c-0b5e-1c51-0f6c0e4f1c2d", "nvidia")
INTEL = Gpu("/dev/dri/renderD128", "intel")
RADEON = Gpu("/dev/dri/renderD129", "amd")


def advertise(*names: str) -> Resources:
    return Resources(generic=(GenericResource("gpu", len(names), names),) if names else ())


def install(world: World, node: str, *gpus: Gpu) -> None:
    vendors = tuple({gpu.vendor: None for gpu in gpus})
    change(world, node, gpus=gpus, gpu_vendors=vendors, resources=advertise(*(gpu.name for gpu in gpus)))


def make_world(**nodes: tuple[Gpu, ...]) -> World:
    world = World(" ".join(nodes))
    for node, gpus in nodes.items():
        install(world, node, *gpus)
    return world


def request(gpus: str, replicas: int = 1, name: str = "db") -> ServiceSpec:
    return evolve(service(ContainerSpec("app", isolation=parse_gpu_request(gpus)), replicas), name=name)


def reserve(replicas: int) -> ServiceSpec:
    spec = service(ContainerSpec("app"), replicas)
    resources = ResourceRequirements(reservations=Resources(generic=(GenericResource("gpu", 1),)))
    return evolve(spec, task=evolve(spec.task, resources=resources))


def deploy(world: World, spec: ServiceSpec) -> list[str]:
    world.create(spec)
    world.run()
    return world.where(spec.name)


def list_held(world: World, name: str = "db") -> list[str]:
    return sorted(item for task in world.running(name) for claim in task.generic for item in claim.items)


@pytest.mark.parametrize("gpus", ["1", "driver=nvidia", "capabilities=compute"])
def test_cuda_task_waits_rather_than_use_another_vendor(gpus: str) -> None:
    world = make_world(mini=(INTEL,), ryzen=(RADEON,), tower=(INTEL, CARD))
    assert deploy(world, request(gpus, 2)) == ["tower"]
    assert list_held(world) == [CARD.name]
    assert world.error() == "no suitable node (NVIDIA GPU missing on 2 nodes; not enough gpu on 1 node)"


@pytest.mark.parametrize("gpus", ["1", "all"])
def test_request_without_vendor_uses_intel_only_in_a_cluster_without_nvidia(gpus: str) -> None:
    world = make_world(bare=(), mini=(INTEL,), tower=(CARD,))
    world.set_node("tower", state=NodeState.DOWN)
    assert deploy(world, request(gpus)) == []
    world.new_leader()
    world.run()
    assert world.where() == []
    world.remove_node("tower")
    world.run()
    assert world.where() == ["mini"]


def test_global_task_starts_when_another_node_changes_the_default_vendor() -> None:
    world = make_world(mini=(INTEL,), tower=(CARD,))
    assert deploy(world, evolve(request("all"), mode=Global())) == ["tower"]
    world.remove_node("tower")
    world.run()
    assert world.where() == ["mini"]


def test_pending_task_starts_when_the_first_gpu_appears() -> None:
    world = make_world(mini=())
    assert deploy(world, request("1")) == []
    install(world, "mini", INTEL)
    world.run()
    assert list_held(world) == [INTEL.name]


def test_nvidia_card_with_a_broken_driver_keeps_tasks_off_intel() -> None:
    world = make_world(tower=(INTEL,))
    change(world, "tower", gpu_vendors=("nvidia", "intel"))
    assert deploy(world, request("1")) == []


def test_each_gpu_of_a_mixed_node_is_reserved_once() -> None:
    world = make_world(tower=(INTEL, CARD, RADEON, SECOND_CARD))
    specs = [request(f"driver={vendor}", 3, vendor) for vendor in ("intel", "amd", "nvidia")]
    for spec in specs:
        world.create(spec)
    world.run()
    assert [list_held(world, spec.name) for spec in specs] == [
        [INTEL.name],
        [RADEON.name],
        [SECOND_CARD.name, CARD.name],
    ]
    assert deploy(world, request("1")) == deploy(world, evolve(reserve(1), name="plain")) == []


def test_renamed_gpu_is_not_reserved_again_until_its_task_stops() -> None:
    world = make_world(tower=(CARD, INTEL))
    deploy(world, request("1"))
    install(world, "tower", Gpu("nvidia.com/gpu=0", "nvidia"), INTEL)
    assert deploy(world, request("1", name="second")) == []
    assert deploy(world, request("driver=intel", name="video")) == ["tower"]
    world.remove("db")
    world.run()
    assert list_held(world, "second") == ["nvidia.com/gpu=0"]


@pytest.mark.parametrize(
    ("gpus", "node"),
    [
        ("all,driver=intel", "mini"),
        ("all,driver=amd", "ryzen"),
        ("device=1", "rig"),
        (f"device={SECOND_CARD.name}", "rig"),
        (f"device={RADEON.name}", "ryzen"),
    ],
)
def test_shared_gpus_decide_the_node_without_being_reserved(gpus: str, node: str) -> None:
    world = make_world(bare=(), mini=(INTEL,), ryzen=(RADEON,), tower=(CARD,), rig=(CARD, SECOND_CARD))
    assert deploy(world, request(gpus, 3)) == [node] * 3
    assert list_held(world) == []


@pytest.mark.parametrize(
    "spec",
    [service(ContainerSpec("app", devices=("amd.com/gpu=all",)), 2), request("driver=cdi,device=amd.com/gpu=all", 2)],
)
def test_cdi_device_decides_the_node(spec: ServiceSpec) -> None:
    world = make_world(mini=(INTEL,), ryzen=())
    change(world, "ryzen", cdi_devices=("amd.com/gpu=all",))
    assert deploy(world, spec) == ["ryzen"] * 2


def test_plain_reservation_fits_any_node_but_not_the_graphics_beside_a_card() -> None:
    world = make_world(mini=(INTEL,), tower=(INTEL, CARD))
    assert deploy(world, reserve(3)) == ["mini", "tower"]
    assert list_held(world) == [INTEL.name, CARD.name]


@pytest.mark.parametrize("declared", [GenericResource("gpu", 2), GenericResource("gpu", 2, ("one", "two"))])
def test_declared_gpus_count_as_nvidia(declared: GenericResource) -> None:
    world = make_world(mini=(INTEL,), tower=())
    change(world, "tower", resources=Resources(generic=(declared,)))
    assert deploy(world, request("1", 3)) == ["tower"] * 2


@pytest.mark.parametrize(
    ("gpus", "nodes"), [("1", ["tower"]), ("driver=nvidia", ["tower"]), ("capabilities=video", [])]
)
def test_older_nodes_run_only_the_requests_that_they_can_fulfill(gpus: str, nodes: list[str]) -> None:
    world = World("mini tower")
    change(world, "mini", version=OLDER, resources=advertise(INTEL.name))
    change(world, "tower", version=OLDER, resources=advertise(CARD.name))
    assert deploy(world, request(gpus, 2)) == nodes


def test_older_node_with_a_render_node_takes_plain_reservations_only() -> None:
    world = World("mini")
    change(world, "mini", version=OLDER, resources=advertise(INTEL.name))
    assert deploy(world, request("1", name="crashes")) == []
    assert "upgrade the node" in explain_spec_placement(world.store, request("1")).nodes[0].obstacles[0].remedy
    assert deploy(world, reserve(1)) == ["mini"]


def test_only_managers_must_be_upgraded_for_the_nvidia_driver() -> None:
    assert compute_message_version(CreateService(request("1"))) < Feature.GPU_VENDORS
    assert compute_message_version(CreateService(request("driver=nvidia"))) == Feature.GPU_VENDORS
    assert compute_spec_version(request("driver=nvidia")) < Feature.GPU_VENDORS
    for spec in (request("driver=intel"), service(ContainerSpec("app", devices=("a.com/b=c",)))):
        assert compute_spec_version(spec) == Feature.GPU_VENDORS


@pytest.mark.parametrize(("driver", "is_kept"), [("nvidia", True), ("intel", False)])
def test_naming_the_vendor_restarts_only_a_task_with_another_gpu(driver: str, is_kept: bool) -> None:
    world = make_world(tower=(CARD, INTEL))
    deploy(world, request("1"))
    (before,) = world.running("db")
    world.declare(request(f"1,driver={driver}"))
    world.run()
    (after,) = world.running("db")
    assert (after.id == before.id) is is_kept


def test_explanation_offers_the_vendor_that_a_node_has() -> None:
    world = make_world(mini=(INTEL,), tower=(CARD,))
    nodes = {node.hostname: node for node in explain_spec_placement(world.store, request("all")).nodes}
    (obstacle,) = nodes["mini"].obstacles
    assert obstacle.text == "has no NVIDIA GPU (only Intel GPUs)"
    assert "swarm svc update db --gpus all,driver=intel" in obstacle.remedy


def test_explanation_lowers_the_count_of_the_flag_that_set_it() -> None:
    world = make_world(tower=(CARD, INTEL))
    (obstacle,) = explain_spec_placement(world.store, request("2,driver=nvidia")).nodes[0].obstacles
    assert obstacle.text == "needs 2 NVIDIA GPUs, 1 free"
    assert obstacle.remedy == "run `swarm svc update db --gpus 1,driver=nvidia`"


def test_new_service_gets_a_warning_if_it_would_wait_or_cannot_run_cuda() -> None:
    def list_warnings(world: World, gpus: str) -> str:
        return " ".join(check_spec(world.store, request(gpus), check_templates=lambda spec, old_spec: None))

    assert "so the tasks get Intel GPUs" in list_warnings(make_world(mini=(INTEL,)), "1")
    assert "no node has the requested NVIDIA GPU" in list_warnings(make_world(mini=(INTEL,)), "driver=nvidia")
    assert (
        list_warnings(make_world(mini=(INTEL,)), "driver=intel") == list_warnings(make_world(tower=(CARD,)), "1") == ""
    )
