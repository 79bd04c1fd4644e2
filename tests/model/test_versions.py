"""Tests for the version requirements that keep newer features away from older nodes."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.features import Feature
from swarm.model.ids import Instant, RevisionNumber, ServiceId
from swarm.model.objects import Revision
from swarm.model.specs import (
    FIRST_PROTOCOL_VERSION,
    Autoscale,
    ContainerSpec,
    CronSchedule,
    Dependency,
    Isolation,
    Mount,
    Port,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.stacks import StackDeclaration, StackPart
from swarm.model.states import EndpointMode, MountType, PublishMode
from swarm.model.users import Quota
from swarm.model.versions import compute_message_version, compute_spec_version, compute_transaction_version
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.stacks import DeployStack
from swarm.wire.messages.users import WriteUser

SPEC = ServiceSpec("web", TaskSpec(ContainerSpec("nginx", devices=("/dev/fuse:/dev/fuse:rwm",))))


@pytest.mark.parametrize(
    "spec",
    [
        SPEC,
        evolve(SPEC, endpoint_mode=EndpointMode.VIP),
        evolve(SPEC, ports=(Port(80, 80, mode=PublishMode.INGRESS),)),
        evolve(SPEC, ports=(Port(80, 80, address="127.0.0.1"),)),
    ],
)
def test_newest_feature_of_a_service_determines_its_required_version(spec: ServiceSpec) -> None:
    """Managers without device support used to store a service that also had a virtual IP or a published port, and
    dropped its devices.
    """
    revision = Revision(ServiceId("s"), RevisionNumber(1), spec, Instant(0))
    assert (
        compute_message_version(CreateService(spec))
        == compute_transaction_version((Create(revision),))
        == Feature.DEVICES
    )
    assert compute_spec_version(spec) == Feature.DEVICES


@pytest.mark.parametrize(
    "spec",
    [
        evolve(SPEC, after=(Dependency("db"),)),
        evolve(SPEC, schedule=CronSchedule("@daily")),
        evolve(SPEC, autoscale=Autoscale(1, 2)),
    ],
    ids=["after", "schedule", "autoscale"],
)
def test_orchestration_features_raise_only_the_required_manager_version(spec: ServiceSpec) -> None:
    revision = Revision(ServiceId("s"), RevisionNumber(1), spec, Instant(0))
    assert (
        compute_message_version(CreateService(spec))
        == compute_transaction_version((Create(revision),))
        == Feature.START_ORDER
        == Feature.SCHEDULES
    )
    assert compute_spec_version(spec) == Feature.DEVICES


def test_at_most_one_task_needs_a_node_that_can_stop_it_autonomously() -> None:
    assert compute_spec_version(evolve(SPEC, at_most_one=True)) == Feature.AT_MOST_ONE


def test_quota_is_not_sent_to_a_leader_that_would_ignore_it() -> None:
    assert compute_message_version(WriteUser("anna", is_new=False, quota=Quota(tasks=1))) == Feature.ACCESS_CONTROL
    assert compute_message_version(WriteUser("anna", is_new=False)) == FIRST_PROTOCOL_VERSION


@pytest.mark.parametrize(("times", "is_new"), [("@EVERY 5m", True), ("*/5 * * * * *", True), ("*/5 * * * *", False)])
def test_seconds_and_intervals_need_newer_managers_but_no_newer_nodes(times: str, is_new: bool) -> None:
    spec = evolve(SPEC, schedule=CronSchedule(times))
    assert (compute_message_version(CreateService(spec)) == Feature.CRON_INTERVALS) is is_new
    assert compute_spec_version(spec) == Feature.DEVICES


@pytest.mark.parametrize(
    "spec",
    [
        evolve(SPEC, schedule=CronSchedule("@every 5m")),
        ServiceSpec("web", TaskSpec(ContainerSpec("app", isolation=Isolation(gpus=("all",), gpu_driver="amd")))),
        ServiceSpec("web", TaskSpec(ContainerSpec("app", mounts=(Mount("/d", "d", MountType.CLUSTER, subpath="a"),)))),
    ],
    ids=["interval", "gpu driver", "subpath"],
)
def test_stack_needs_the_version_of_its_newest_service(spec: ServiceSpec) -> None:
    declaration = StackDeclaration("shop", services=(SPEC, spec))
    version = compute_message_version(CreateService(spec))
    assert compute_message_version(DeployStack(declaration)) == version == 12
    assert compute_transaction_version((Create(StackPart("p", declaration)),)) == version
