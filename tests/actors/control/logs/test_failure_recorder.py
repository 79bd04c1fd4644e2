"""Tests in a simulated cluster that a failed task's last output stays with its event."""

from __future__ import annotations

import itertools

import trio
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.features import Feature
from swarm.model.ids import NEVER, Instant, TaskId
from swarm.model.specs import ProcessSpec, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import RestartCondition
from swarm.plan.cluster_events import ClusterEvent
from swarm.testing.executor import TaskScript
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService, FollowLogs, RemoveService
from swarm.wire.messages.events import FollowEvents
from tests.sim.test_networks import write

WEB = ServiceSpec("web", TaskSpec(ProcessSpec(("serve",)), restart=RestartPolicy(delay_s=1.0)))
ONCE = evolve(WEB.task, restart=RestartPolicy(RestartCondition.NONE))


async def list_failures(world: World, *, with_output: bool = True) -> list[ClusterEvent]:
    request = FollowEvents(since=NEVER, until=Instant(world.nodes["m1"].machine.clock.now()), with_output=with_output)
    async with world.stream("m1", request) as items:
        return [event async for item in items for event in item.events if event.action == "fail"]


def test_first_cause_survives_pruning_removal_and_a_restart_of_all_managers() -> None:
    async def story(world: World) -> None:
        causes = itertools.chain(["disk full"], itertools.repeat("database is corrupt"))
        world.script = lambda workload: TaskScript(runs_s=0.1, exit_code=1, out=("starting",), err=(next(causes),))
        await world.boot(managers=3, workers=0)
        await world.compact_often(8, 2)
        async with world.stream("m1", FollowEvents(with_output=True)) as items:
            await items.receive()
            await world.ask("m1", CreateService(WEB))
            async for item in items:
                if live := [event for event in item.events if event.action == "fail"]:
                    break
        assert sorted(live[0].output) == ["disk full", "starting"]
        await trio.sleep(12)
        assert world.checkers.store.task(TaskId(live[0].id)) is None
        async with world.stream("m1", FollowLogs("web", text="disk", notes_deletions=True), to="logs") as lines:
            assert [item.line and item.line.data async for item in lines] == [b"disk full"]
        await world.ask("m1", RemoveService("web"))
        for name in world.nodes:
            await world.crash(name)
        for name in world.nodes:
            world.start(name)
        await world.converge(within_s=90)
        first = (await list_failures(world))[0]
        assert first.index == 0, "the journal must have lost the event"
        assert first == evolve(live[0], index=first.index, number=0)
        assert not any(event.output for event in await list_failures(world, with_output=False))

    assert run_world("failures", story).violations == []


def test_nothing_is_recorded_while_a_manager_is_older() -> None:
    async def story(world: World) -> None:
        world.script = lambda workload: TaskScript(runs_s=0.1, exit_code=1, out=("boom",))
        await world.boot(managers=1, workers=0)
        await world.converge(within_s=60)
        (node,) = world.checkers.store.nodes()
        older = evolve(node.description, version=Feature.TASK_FAILURES - 1)
        await write(world, Update(evolve(node, description=older)))
        await world.ask("m1", CreateService(evolve(WEB, task=ONCE)))
        await trio.sleep(2)
        (event,) = await list_failures(world)
        assert not event.output and "until all managers are upgraded" in event.output_note
        assert not world.checkers.store.failures.all()

    assert run_world("older", story).violations == []


def test_output_survives_a_restore_and_recording_continues() -> None:
    async def story(world: World) -> None:
        world.script = lambda workload: TaskScript(runs_s=0.1, exit_code=1, out=(workload.spec.name,))
        await world.boot(managers=1, workers=0)
        await world.ask("m1", CreateService(evolve(WEB, task=ONCE)))
        await trio.sleep(3)
        await world.ask("m1", RemoveService("web"))
        backup = await world.backup("m1")
        await world.crash("m1")
        world.replace("m1")
        await world.restore("m1", backup)
        world.start("m1")
        await world.nodes["m1"].ready.wait()
        await trio.sleep(3)
        await world.ask("m1", CreateService(evolve(WEB, name="api", task=ONCE)))
        await trio.sleep(3)
        events = await list_failures(world)
        assert [(event.name, event.output) for event in events] == [("web.1", ("web",)), ("api.1", ("api",))]

    assert run_world("restore", story).violations == []
