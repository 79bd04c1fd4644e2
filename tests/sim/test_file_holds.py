"""Tests that a service's only replica waits for the node with its files, and that leaving them raises an alert."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.actors.control.services.why import explain_service_tasks
from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import Availability, MountType
from swarm.plan.volumes.file_holds import FILE_HOLD_S
from swarm.testing.faults import NODE_REMOVAL_TIMEOUT_S, remove_lost_node
from swarm.testing.sim.images import make_sharing_executors
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService, UpdateService
from swarm.wire.messages.losses import PreviewNodeUpdate
from tests.sim.scenario_helpers import change_node


def make_task_spec(path: str = "/srv/uploads") -> TaskSpec:
    return TaskSpec(ContainerSpec("app", mounts=(Mount("/uploads", path, MountType.BIND),)))


async def start_app(world: World, *, at_most_one: bool = False) -> tuple[Task, str]:
    """Run a service with files on one of two workers. Return its task and the name of its machine."""
    world.executors = make_sharing_executors(world)
    await world.boot(1, 2)
    await change_node(world, "m1", availability=Availability.DRAIN)
    await world.ask("m1", CreateService(ServiceSpec("app", make_task_spec(), at_most_one=at_most_one)))
    await world.converge(60, stays_s=15)
    (task,) = world.checkers.store.tasks()
    return task, next(name for name, node in world.nodes.items() if node.node_id == task.node_id)


def list_placed_nodes(world: World) -> set[NodeId]:
    return {task.node_id for task in world.checkers.store.tasks() if task.node_id}


def get_alert_text(world: World, task: Task) -> str:
    alert = world.checkers.store.alerts.get_firing("data-left-behind", task.service_id)
    return "" if alert is None else alert.text


@pytest.mark.parametrize("at_most_one", [False, True])
def test_task_keeps_running_through_a_cut_link(at_most_one: bool) -> None:
    async def story(world: World) -> None:
        task, host = await start_app(world, at_most_one=at_most_one)
        ways = [("m1", host), (host, "m1")]
        for way in ways:
            world.network.block(*way)
        await trio.sleep(200)
        for way in ways:
            world.network.unblock(*way)
        await world.converge(60)
        await trio.sleep(FILE_HOLD_S - 150)
        assert [it.id for it in world.checkers.store.tasks() if it.is_live] == [task.id]
        assert list_placed_nodes(world) == {task.node_id} and not get_alert_text(world, task)

    assert run_world("cut", story).violations == []


def test_new_leader_moves_the_replica_on_time_and_names_its_files() -> None:
    async def story(world: World) -> None:
        task, host = await start_app(world)
        store = world.checkers.store
        await world.crash(host, power=True)
        await trio.sleep(150)
        await world.crash("m1")
        world.start("m1")
        await trio.sleep(140)
        service = store.service(task.service_id)
        assert service is not None and list_placed_nodes(world) == {task.node_id}
        assert "waits 5 minutes" in repr(explain_service_tasks(store, service, world.nodes["m1"].machine.clock.now()))
        await trio.sleep(40)
        assert len(list_placed_nodes(world)) == 2
        await trio.sleep(70)
        assert f"files in host path /srv/uploads on {host}" in get_alert_text(world, task)
        world.start(host)
        await world.converge(60, stays_s=15)
        assert get_alert_text(world, task), "the node's return does not bring the files back"

    assert run_world("lost", story).violations == []


def test_lost_node_with_a_long_lease_is_fenced_before_its_removal() -> None:
    async def story(world: World) -> None:
        task, host = await start_app(world, at_most_one=True)
        await world.crash(host, power=True)
        with trio.fail_after(NODE_REMOVAL_TIMEOUT_S):
            await remove_lost_node(world, task.node_id)
        await trio.sleep(30)
        assert list_placed_nodes(world) - {task.node_id}

    assert run_world("removed", story).violations == []


def test_other_path_raises_an_alert_until_the_service_returns() -> None:
    async def story(world: World) -> None:
        task, _ = await start_app(world)
        store = world.checkers.store
        node = store.node(task.node_id)
        assert node is not None
        (loss,) = await world.ask("m1", PreviewNodeUpdate(node.id, evolve(node.spec, availability=Availability.DRAIN)))
        assert "/srv/uploads" in loss.text
        for path, is_firing in (("/srv/other", True), ("/srv/uploads", False)):
            service = store.service(task.service_id)
            assert service is not None
            await world.ask("m1", UpdateService(service.id, service.version, ServiceSpec("app", make_task_spec(path))))
            await trio.sleep(90)
            assert bool(text := get_alert_text(world, task)) == is_firing
            assert "/srv/other" not in text

    assert run_world("renamed", story).violations == []
