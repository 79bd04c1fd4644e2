"""Tests for what drain, leave and what-if report about the data on a node."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create, Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus, Volume, VolumePrimary
from swarm.model.specs import ContainerSpec, Global, Mount, Placement, Replicated, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.specs.cron import CronSchedule
from swarm.model.states import Availability, MountType, Role
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.plan.progress.drain import compute_drain_progress
from swarm.plan.slices import run_to_completion
from swarm.plan.volumes.left_behind import NODE_DATA_WARNINGS_MAX, list_leave_warnings
from swarm.plan.volumes.migration import find_drain_moves
from swarm.plan.what_if.predict import WhatIfScenario, predict_scenario
from swarm.plan.what_if.results import PredictedVolumeMove, WhatIfResult
from tests.plan.volumes.replication_world import ReplicationWorld
from tests.plan.volumes.world import database
from tests.plan.world import CountingIds

W1 = NodeId("w1")
UNTRACKED = ServiceSpec("app", TaskSpec(ContainerSpec("1", mounts=(Mount("/a"), Mount("/b", "/srv", MountType.BIND)))))


def make_cluster(*services: ServiceSpec) -> ReplicationWorld:
    """Return a world in which these services run on w1, and w2 is a manager without tasks."""
    world = ReplicationWorld("w1")
    world.lasting = True
    for service in services:
        world.create(service)
    world.run()
    world.add_node("w2", role=Role.MANAGER)
    manager = world.store.node(NodeId("w2"))
    assert manager is not None
    world.commit(Update(evolve(manager, manager=ManagerStatus(RaftId(1), "w2"))))
    return world


def forecast(world: ReplicationWorld, happening: WhatIfScenario) -> WhatIfResult:
    return run_to_completion(
        predict_scenario(world.store.dump(), world.store.version, happening, world.now, CountingIds("p"))
    )


def drain_w1(world: ReplicationWorld) -> tuple[str, ...]:
    """Drain w1 completely, and return the warnings."""
    world.set_node("w1", availability=Availability.DRAIN)
    world.finish()
    progress = compute_drain_progress(world.store, W1)
    assert progress.converged
    return progress.left_behind


# --- drain ---------------------------------------------------------------------------------------------------------
def test_drain_does_not_converge_between_the_last_task_and_the_end_of_the_migration() -> None:
    world = make_cluster(database())
    world.set_node("w1", availability=Availability.DRAIN)
    world.run()
    world.copy()
    world.tell()
    world.run()
    progress = compute_drain_progress(world.store, W1)
    assert (progress.remaining, progress.migrating, progress.converged) == (0, 1, False)
    assert progress.blocked == ("volume data is moving to w2",)
    assert drain_w1(world) == ()


def test_drain_warns_of_untracked_state_except_for_global_services() -> None:
    assert drain_w1(make_cluster(UNTRACKED, evolve(UNTRACKED, name="agent", mode=Global()))) == (
        "anonymous volume at /a of app.1 stays on w1: this kind of data is not migrated",
        "bind mount /srv of app.1 stays on w1: this kind of data is not migrated",
    )


def test_drain_warns_of_the_volume_of_a_removed_service() -> None:
    world = make_cluster(database())
    world.remove("db")
    world.run()
    assert drain_w1(world) == ("volume data stays on w1: no service uses the volume",)


def test_drain_warns_of_an_idle_volume_that_fits_nowhere_else() -> None:
    pinned = evolve(database().task, placement=Placement(constraints=("node.hostname == w1",)))
    world = make_cluster(evolve(database(), task=pinned))
    world.scale(0, "db")
    world.run()
    assert drain_w1(world) == ("volume data stays on w1: no other node can receive the volume",)


# --- leave ---------------------------------------------------------------------------------------------------------
def test_leave_warns_of_idle_volumes_and_untracked_state() -> None:
    world = make_cluster(database(), UNTRACKED)
    world.scale(0, "db")
    world.run()
    assert list_leave_warnings(world.store, W1) == (
        "only this node has the data of volume data",
        "anonymous volume at /a of app.1 exists only on this node",
        "bind mount /srv of app.1 exists only on this node",
    )
    assert list_leave_warnings(world.store, NodeId("w2")) == ()


def test_leave_warning_mentions_the_replica_of_a_volume() -> None:
    assert list_leave_warnings(make_replicated_cluster(FailoverPolicy.WAIT).store, W1) == (
        "this node has the newest data of volume data; an older copy is on w2",
    )


def test_warnings_are_limited() -> None:
    world = make_cluster()
    world.commit(
        *(Create(Volume(f"v{number}", (VolumePrimary(W1, "w1"),))) for number in range(NODE_DATA_WARNINGS_MAX + 3))
    )
    assert list_leave_warnings(world.store, W1)[NODE_DATA_WARNINGS_MAX:] == ("and 3 more",)


# --- what-if -------------------------------------------------------------------------------------------------------
def make_replicated_cluster(on_loss: FailoverPolicy) -> ReplicationWorld:
    """Return a world whose database on w1 has a replica on w2 that is 100 s old."""
    world = make_cluster(evolve(database(), at_most_one=True))
    world.rule(on_loss=on_loss)
    world.run()
    world.keep()
    world.tell_copies()
    world.pass_time(100)
    return world


def test_what_if_predicts_a_failover_and_its_lost_writes() -> None:
    found = forecast(make_replicated_cluster(FailoverPolicy.COPY), WhatIfScenario(lost=frozenset({W1})))
    assert [(task.name, task.to) for task in found.tasks] == [("db.1", "w2")]
    assert found.outages[0].seconds is not None
    assert found.describe_data_loss() == [
        "volume data is restored from its copy on w2, which is 100 seconds old: later writes on w1 are lost"
    ]


def test_what_if_predicts_the_failover_that_a_scheduled_job_would_cause() -> None:
    world = make_replicated_cluster(FailoverPolicy.COPY)
    world.scale(0, "db")
    world.create(
        evolve(database("dump", mode=ReplicatedJob(1, 1)), schedule=CronSchedule("*/5 * * * *"), at_most_one=True)
    )
    world.run()
    found = forecast(world, WhatIfScenario(lost=frozenset({W1})))
    assert [(each.volume, each.to) for each in found.failovers] == [("data", "w2")]


def test_what_if_predicts_no_loss_for_a_volume_that_waits_for_its_node() -> None:
    found = forecast(make_replicated_cluster(FailoverPolicy.WAIT), WhatIfScenario(lost=frozenset({W1})))
    assert found.describe_data_loss() == [] and found.outages[0].seconds is None


@pytest.mark.parametrize("happening", [WhatIfScenario(lost=frozenset({W1})), WhatIfScenario(drained=frozenset({W1}))])
def test_what_if_lists_the_local_state_that_a_replacement_would_lack(happening: WhatIfScenario) -> None:
    assert forecast(make_cluster(UNTRACKED), happening).describe_data_loss() == [
        "app.1 starts on w2 without its data on w1: anonymous volume at /a, bind mount /srv"
    ]


def test_what_if_counts_a_job_that_a_drain_waits_for() -> None:
    job = ServiceSpec("job", TaskSpec(ContainerSpec("1")), ReplicatedJob(1, 1))
    found = forecast(make_cluster(job), WhatIfScenario(drained=frozenset({W1})))
    assert (found.finishing, found.staying, found.tasks) == (1, 0, ())


def test_what_if_chooses_the_target_of_a_volume_before_other_tasks_are_replaced() -> None:
    """The leader's planners react to a drain concurrently, so the migration sees w2 and w3 while both are still empty."""
    world = make_cluster(database(), ServiceSpec("web", TaskSpec(ContainerSpec("1")), Replicated(1)))
    world.add_node("w3")
    found = forecast(world, WhatIfScenario(drained=frozenset({W1})))
    world.set_node("w1", availability=Availability.DRAIN)
    (target,) = [move.target for move in find_drain_moves(world.store)]
    assert found.moves == (PredictedVolumeMove("data", "w1", target),)
    assert [task.to for task in found.tasks if task.name == "db.1"] == [target]
