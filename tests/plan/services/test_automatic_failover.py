"""A change to a service must not leave a volume with `--on-loss copy` in use without `--at-most-one`."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.ids import NodeId
from swarm.model.objects import Volume
from swarm.model.specs import ContainerSpec, Mount, Replicated, ReplicatedJob, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import FailureAction, MountType, TaskState, UpdateState
from swarm.model.volumes.replicas import FailoverPolicy, ReplicationPolicy, ReplicationState
from swarm.plan.requests.services import create_service
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.plan.requests.world import check_spec
from tests.plan.world import CountingIds, World


def make_spec(source: str = "data", *, at_most_one: bool = False, image: str = "db") -> ServiceSpec:
    runtime = ContainerSpec(image, mounts=(Mount("/data", source, MountType.VOLUME),))
    return ServiceSpec("db", TaskSpec(runtime), at_most_one=at_most_one)


def add_volume(world: World, name: str = "data", on_loss: FailoverPolicy = FailoverPolicy.COPY) -> None:
    world.commit(Create(Volume(name, copies=ReplicationState(ReplicationPolicy(1, 60, on_loss)))))


def create(world: World, spec: ServiceSpec) -> None:
    world.commit(*create_service(world.store, spec, NodeId("m"), world.now, CountingIds("s"))[1])


@pytest.fixture
def world() -> World:
    return World("a b")


def test_job_such_as_a_nightly_dump_may_mount_the_volume(world: World) -> None:
    add_volume(world)
    create(world, evolve(make_spec(), mode=ReplicatedJob()))
    assert isinstance(world.service("db").spec.mode, ReplicatedJob)


def test_new_service_without_the_flag_is_refused(world: World) -> None:
    add_volume(world)
    with pytest.raises(SwarmError, match="volume data has --on-loss copy") as refused:
        create(world, make_spec())
    assert refused.value.code is ErrorCode.PRECONDITION
    assert "--at-most-one" in refused.value.details["hint"]
    assert "swarm volume update data --on-loss wait" in refused.value.details["hint"]


@pytest.mark.parametrize(("on_loss", "at_most_one"), [(FailoverPolicy.WAIT, False), (FailoverPolicy.COPY, True)])
def test_safe_combinations_are_accepted(world: World, on_loss: FailoverPolicy, at_most_one: bool) -> None:
    add_volume(world, on_loss=on_loss)
    create(world, make_spec(at_most_one=at_most_one))
    assert world.service("db").spec.at_most_one is at_most_one


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (make_spec(at_most_one=True), make_spec()),
        (make_spec("other"), make_spec()),
        (make_spec("data-{{.Task.Slot}}"), evolve(make_spec("data-{{.Task.Slot}}"), mode=Replicated(2))),
    ],
    ids=["flag removed", "mount added", "slot added"],
)
def test_unsafe_update_is_refused(world: World, before: ServiceSpec, after: ServiceSpec) -> None:
    add_volume(world)
    add_volume(world, "data-2")
    create(world, before)
    with pytest.raises(SwarmError, match="has --on-loss copy"):
        world.declare(after)


def test_manual_rollback_that_removes_the_flag_is_refused(world: World) -> None:
    create(world, make_spec())
    world.declare(make_spec(at_most_one=True))
    add_volume(world)
    with pytest.raises(SwarmError, match="volume data has --on-loss copy"):
        world.roll_back("db")


@pytest.mark.parametrize(("on_loss", "is_paused"), [(FailoverPolicy.COPY, True), (FailoverPolicy.WAIT, False)])
def test_automatic_rollback_pauses_instead_of_removing_the_flag(
    world: World, on_loss: FailoverPolicy, is_paused: bool
) -> None:
    create(world, make_spec())
    world.run()
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=60)
    world.declare(evolve(make_spec(at_most_one=True, image="bad"), update=update))
    add_volume(world, on_loss=on_loss)
    world.run()
    world.report(world.running("db")[0].id, TaskState.FAILED)
    world.run()
    service = world.service("db")
    assert service.spec.at_most_one is is_paused
    assert (service.update_status.state is UpdateState.PAUSED) is is_paused
    assert ("volume data has --on-loss copy" in service.update_status.message) is is_paused


def test_service_that_already_lacks_the_flag_can_be_updated_with_a_warning(world: World) -> None:
    """Earlier versions allowed this state."""
    create(world, make_spec())
    add_volume(world)
    newer = make_spec(image="db:2")
    assert any("volume data has --on-loss copy" in text for text in check_spec(world.store, newer, make_spec()))
    world.declare(newer)
    assert world.service("db").spec == newer
