"""What drain, leave and what-if say about the data on a node."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create, Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import Home, ManagerStatus, Volume
from swarm.model.specs import ContainerSpec, Global, Mount, Placement, Replicated, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.specs.cron import Schedule
from swarm.model.states import Availability, MountType, Role
from swarm.model.volumes.replicas import OnLoss
from swarm.plan.progress.drain import drain_progress
from swarm.plan.slices import in_one_go
from swarm.plan.volumes.left_behind import WARNINGS_MAX, leave_warnings
from swarm.plan.volumes.migration import find_drain_moves
from swarm.plan.what_if.predict import Happening, foresee
from swarm.plan.what_if.results import ForeseenMove, Foresight
from tests.plan.volumes.replication_world import CopyingWorld
from tests.plan.volumes.world import database
from tests.plan.world import CountingIds

W1 = NodeId("w1")
UNTRACKED = ServiceSpec("app", TaskSpec(ContainerSpec("1", mounts=(Mount("/a"), Mount("/b", "/srv", MountType.BIND)))))


def cluster(*services: ServiceSpec) -> CopyingWorld:
    """Return a world in which these services run on w1, beside the empty manager w2."""
    world = CopyingWorld("w1")
    world.lasting = True
    for service in services:
        world.create(service)
    world.run()
    world.add_node("w2", role=Role.MANAGER)
    manager = world.store.node(NodeId("w2"))
    assert manager is not None
    world.commit(Update(evolve(manager, manager=ManagerStatus(RaftId(1), "w2"))))
    return world


def forecast(world: CopyingWorld, happening: Happening) -> Foresight:
    return in_one_go(foresee(world.store.dump(), world.store.version, happening, world.now, CountingIds("p")))


def drain(world: CopyingWorld) -> tuple[str, ...]:
    """Drain w1 to the end, and return the warnings."""
    world.set_node("w1", availability=Availability.DRAIN)
    world.finish()
    progress = drain_progress(world.store, W1)
    assert progress.converged
    return progress.left_behind


# --- drain ---------------------------------------------------------------------------------------------------------
def test_drain_does_not_converge_between_the_last_task_and_the_end_of_the_migration() -> None:
    world = cluster(database())
    world.set_node("w1", availability=Availability.DRAIN)
    world.run()
    world.copy()
    world.tell()
    world.run()
    progress = drain_progress(world.store, W1)
    assert (progress.remaining, progress.migrating, progress.converged) == (0, 1, False)
    assert progress.blocked == ("volume data is moving to w2",)
    assert drain(world) == ()


def test_drain_names_untracked_state_but_not_that_of_a_global_service() -> None:
    assert drain(cluster(UNTRACKED, evolve(UNTRACKED, name="agent", mode=Global()))) == (
        "anonymous volume at /a of app.1 stays on w1: it is not migrated",
        "bind mount /srv of app.1 stays on w1: it is not migrated",
    )


def test_drain_names_the_volume_of_a_removed_service() -> None:
    world = cluster(database())
    world.remove("db")
    world.run()
    assert drain(world) == ("volume data stays on w1: no service uses it",)


def test_drain_names_an_idle_volume_that_fits_nowhere_else() -> None:
    pinned = evolve(database().task, placement=Placement(constraints=("node.hostname == w1",)))
    world = cluster(evolve(database(), task=pinned))
    world.scale(0, "db")
    world.run()
    assert drain(world) == ("volume data stays on w1: no other node can take it",)


# --- leave ---------------------------------------------------------------------------------------------------------
def test_leave_names_idle_volumes_and_untracked_state() -> None:
    world = cluster(database(), UNTRACKED)
    world.scale(0, "db")
    world.run()
    assert leave_warnings(world.store, W1) == (
        "this node has the only data of volume data",
        "anonymous volume at /a of app.1 is deleted with its container",
        "bind mount /srv of app.1 exists only on this node",
    )
    assert leave_warnings(world.store, NodeId("w2")) == ()


def test_leave_names_the_replica_of_a_volume() -> None:
    assert leave_warnings(replicated(OnLoss.WAIT).store, W1) == (
        "this node has the newest data of volume data; w2 has an older copy",
    )


def test_warnings_are_limited() -> None:
    world = cluster()
    world.commit(*(Create(Volume(f"v{number}", (Home(W1, "w1"),))) for number in range(WARNINGS_MAX + 3)))
    assert leave_warnings(world.store, W1)[WARNINGS_MAX:] == ("and 3 more",)


# --- what-if -------------------------------------------------------------------------------------------------------
def replicated(on_loss: OnLoss) -> CopyingWorld:
    """Return a world whose database on w1 has a replica on w2 that is 100 s old."""
    world = cluster(evolve(database(), at_most_one=True))
    world.rule(on_loss=on_loss)
    world.run()
    world.keep()
    world.tell_copies()
    world.pass_time(100)
    return world


def test_what_if_foretells_a_failover_and_its_lost_writes() -> None:
    found = forecast(replicated(OnLoss.COPY), Happening(lost=frozenset({W1})))
    assert [(task.name, task.to) for task in found.tasks] == [("db.1", "w2")]
    assert found.outages[0].seconds is not None
    assert found.describe_data_loss() == [
        "volume data is restored from its copy on w2, which is 100 s old: later writes on w1 are lost"
    ]


def test_what_if_foretells_the_failover_that_a_scheduled_job_would_cause() -> None:
    world = replicated(OnLoss.COPY)
    world.scale(0, "db")
    world.create(evolve(database("dump", mode=ReplicatedJob(1, 1)), schedule=Schedule("*/5 * * * *"), at_most_one=True))
    world.run()
    found = forecast(world, Happening(lost=frozenset({W1})))
    assert [(each.volume, each.to) for each in found.failovers] == [("data", "w2")]


def test_what_if_foretells_no_loss_for_a_volume_that_waits_for_its_node() -> None:
    found = forecast(replicated(OnLoss.WAIT), Happening(lost=frozenset({W1})))
    assert found.describe_data_loss() == [] and found.outages[0].seconds is None


@pytest.mark.parametrize("happening", [Happening(lost=frozenset({W1})), Happening(drained=frozenset({W1}))])
def test_what_if_names_the_state_that_a_replacement_starts_without(happening: Happening) -> None:
    assert forecast(cluster(UNTRACKED), happening).describe_data_loss() == [
        "app.1 starts on w2 without its data on w1: anonymous volume at /a, bind mount /srv"
    ]


def test_what_if_counts_a_job_that_a_drain_waits_for() -> None:
    job = ServiceSpec("job", TaskSpec(ContainerSpec("1")), ReplicatedJob(1, 1))
    found = forecast(cluster(job), Happening(drained=frozenset({W1})))
    assert (found.finishing, found.staying, found.tasks) == (1, 0, ())


def test_what_if_chooses_the_target_of_a_volume_before_other_tasks_are_replaced() -> None:
    """The leader's planners react to a drain concurrently, so the migration sees w2 and w3 while both are still empty."""
    world = cluster(database(), ServiceSpec("web", TaskSpec(ContainerSpec("1")), Replicated(1)))
    world.add_node("w3")
    found = forecast(world, Happening(drained=frozenset({W1})))
    world.set_node("w1", availability=Availability.DRAIN)
    (target,) = [move.target for move in find_drain_moves(world.store)]
    assert found.moves == (ForeseenMove("data", "w1", target),)
    assert [task.to for task in found.tasks if task.name == "db.1"] == [target]
