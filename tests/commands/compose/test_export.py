"""A stack that is exported and read again is the same."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.compose.export import compose_file, to_text
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.stack import Stack, read_stack
from swarm.docker_api.fields.service import BLANK, read_service
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network
from swarm.model.specs import (
    ContainerSpec,
    Global,
    GlobalJob,
    LogDriver,
    Mode,
    Mount,
    NetworkUse,
    ProcessSpec,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import EndpointMode, NetworkMode
from tests.docker_api.fields.test_service import FULL, NAMES

OWN = {STACK_LABEL: "shop"}


def again(*services: ServiceSpec, networks: tuple[Network, ...] = ()) -> Stack:
    text = to_text(compose_file("shop", services, networks))
    return read_stack("shop", [ComposeFile("c", text, "/here")], {}, lambda path: b"")


def full() -> ServiceSpec:
    """Every field of the API that Compose files have, too."""
    spec = read_service(FULL, BLANK, NAMES)
    runtime = spec.task.runtime
    assert isinstance(runtime, ContainerSpec)
    mounts = tuple([evolve(mount, options=(), labels={**mount.labels}) for mount in runtime.mounts])
    runtime = evolve(runtime, labels={**runtime.labels, **OWN}, mounts=mounts, env=("A=$1", "B=022"))
    uses = (NetworkUse("shop_back", ("web", "www")),)
    placement = evolve(spec.task.placement, platforms=())
    files = tuple([evolve(use, target=use.target.replace("/c", "/cf")) for use in spec.task.files])
    task = evolve(spec.task, files=files, runtime=runtime, networks=uses, placement=placement, force_update=0)
    return evolve(spec, name="shop_web", labels={**spec.labels, **OWN}, task=task)


def test_every_field_survives() -> None:
    found = again(full(), networks=(Network("shop_back", 1, "10.64.0.0/16", OWN),))
    (spec,) = found.services
    volumes = [evolve(mount, labels={}) for mount in spec.task.runtime.mounts]  # type: ignore[union-attr]
    wanted = [evolve(mount, labels={}) for mount in full().task.runtime.mounts]  # type: ignore[union-attr]
    assert volumes == wanted
    task = evolve(spec.task, runtime=evolve(spec.task.runtime, mounts=full().task.runtime.mounts))  # type: ignore[union-attr]
    runtime = full().task.runtime
    assert isinstance(runtime, ContainerSpec) and runtime.hosts == ("1.2.3.4 db db1",)
    written = evolve(full().task, runtime=evolve(runtime, hosts=("db:1.2.3.4", "db1:1.2.3.4")))
    assert evolve(spec, task=task) == evolve(full(), task=written)
    assert [network.name for network in found.networks] == ["shop_back"]
    assert {(need.kind, need.name) for need in found.needs} == {("secret", "pw"), ("config", "cf")}


@pytest.mark.parametrize("mode", [Global(), GlobalJob(), ReplicatedJob(3, 3)])
def test_each_mode_survives(mode: Mode) -> None:
    container = ContainerSpec(
        "nginx", labels=OWN, network=NetworkMode.HOST, mounts=(Mount("/d", "data", options=("anywhere",)),)
    )
    task = TaskSpec(container, log_driver=LogDriver("none"))
    spec = ServiceSpec("shop_a", task, mode, OWN, endpoint_mode=EndpointMode.DNSRR)
    (found,) = again(spec).services
    assert (found.mode, found.task.log_driver) == (mode, task.log_driver)
    assert found.task.runtime.network is NetworkMode.HOST  # type: ignore[union-attr]
    assert found.task.runtime.mounts[0].options == ("anywhere",)  # type: ignore[union-attr]


def test_a_network_of_others_is_external_and_a_process_is_refused() -> None:
    task = TaskSpec(ContainerSpec("nginx"), networks=(NetworkUse("front"),))
    tree = compose_file("shop", [ServiceSpec("shop_a", task)], [Network("front", 1, "10.64.0.0/16")])
    assert tree["networks"] == {"front": {"external": True, "name": "front"}}
    with pytest.raises(ValueError, match="service p runs no container"):
        compose_file("shop", [ServiceSpec("p", TaskSpec(ProcessSpec(("true",))))], [])
