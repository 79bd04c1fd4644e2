"""What an older node must not get."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.ids import Instant, RevisionNumber, ServiceId
from swarm.model.objects import Revision
from swarm.model.specs import Autoscale, ContainerSpec, Dependency, Port, Schedule, ServiceSpec, TaskSpec
from swarm.model.states import EndpointMode, PublishMode
from swarm.model.users import Quota
from swarm.model.versions import (
    ACCESS_CONTROL,
    AT_MOST_ONE,
    DEVICES,
    FIRST_VERSION,
    SCHEDULES,
    START_ORDER,
    group_version,
    message_version,
    spec_version,
)
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.users import WritePerson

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
def test_the_newest_part_of_a_service_decides_who_may_get_it(spec: ServiceSpec) -> None:
    """With a virtual address or a published port, managers without devices stored the service, and lost its devices."""
    revision = Revision(ServiceId("s"), RevisionNumber(1), spec, Instant(0))
    assert message_version(CreateService(spec)) == group_version((Create(revision),)) == DEVICES
    assert spec_version(spec) == DEVICES


@pytest.mark.parametrize(
    "spec",
    [
        evolve(SPEC, after=(Dependency("db"),)),
        evolve(SPEC, schedule=Schedule("@daily")),
        evolve(SPEC, autoscale=Autoscale(1, 2)),
    ],
    ids=["after", "schedule", "autoscale"],
)
def test_only_managers_need_to_know_what_tasks_wait_for(spec: ServiceSpec) -> None:
    revision = Revision(ServiceId("s"), RevisionNumber(1), spec, Instant(0))
    assert message_version(CreateService(spec)) == group_version((Create(revision),)) == START_ORDER == SCHEDULES
    assert spec_version(spec) == DEVICES


def test_only_nodes_that_can_stop_a_task_by_themselves_get_one_that_never_runs_twice() -> None:
    assert spec_version(evolve(SPEC, at_most_one=True)) == AT_MOST_ONE


def test_quota_is_not_sent_to_a_leader_that_would_ignore_it() -> None:
    assert message_version(WritePerson("anna", is_new=False, quota=Quota(tasks=1))) == ACCESS_CONTROL
    assert message_version(WritePerson("anna", is_new=False)) == FIRST_VERSION
