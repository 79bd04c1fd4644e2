"""Stories with a plot about who asks what: answers, streams and refusals, on whichever node a call arrives."""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.executors.base import LogLine, Stream
from swarm.testing.executor import Script
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService, FollowLogs, GetService, ListRevisions, TakeBackup, WatchService
from swarm.wire.messages.node import GetNodeStatus
from tests.sim.intruder import FORBIDDEN, intruder
from tests.sim.scenario_helpers import begun, change, holds, leader_of, spec_of


def test_what_a_worker_and_strangers_may_not_send_reaches_nobody() -> None:
    outcome = run_world("intruder", intruder)
    assert outcome.violations == []
    assert outcome.probes["intruder refused"] == 2 * 2 * 2 * len(FORBIDDEN) + 2 * 2


def test_readers_that_leave_while_they_are_waited_for_harm_nobody() -> None:
    """Ctrl-C in the middle of `swarm backup`, or at a terminal that stood still: the leader's control actor crashed."""

    async def story(world: World) -> None:
        await begun(world, 1, 1, 2)
        large = evolve(spec_of(2), labels={"text": "x" * 300_000})
        await change(world, large)
        id = (await world.ask("m1", GetService("web"))).service.id
        for request in (TakeBackup(), WatchService(id)):
            async with world.stream("m1", request, window=1):
                await change(world, spec_of(3 if isinstance(request, WatchService) else 2, request.__class__.__name__))
                await trio.sleep(10)
            await trio.sleep(1)
        await world.converge(60)

    holds("impatient", story)


def test_who_waits_for_a_task_that_always_fails_is_told_after_a_while_and_it_is_tried_on() -> None:
    """`swarm svc create` waited for good."""

    async def story(world: World) -> None:
        world.script = lambda workload: Script(runs_s=0.1, exit_code=3)
        await world.boot(1, 1)
        service = (await world.ask("m1", CreateService(spec_of(2)))).service
        began = trio.current_time()
        async with world.stream("m1", WatchService(service.id, hold_s=1.0, patience_s=30.0)) as inlet:
            async for progress in inlet:
                if progress.hopeless:
                    break
        assert progress.hopeless.startswith("web.1 (and 1 more) failed") and progress.failed_task
        assert 30 < trio.current_time() - began < 40
        world.script = lambda workload: Script()
        await world.converge(60, stays_s=1)

    holds("hopeless", story)


def test_the_output_of_every_node_is_read_whoever_leads() -> None:
    """A worker keeps its link to a manager that does not lead any more: its output was missing from then on."""

    async def story(world: World) -> None:
        world.script = lambda workload: Script(out=("one line",))
        await begun(world, 3, 4, 12)
        for _ in range(3):
            name = leader_of(world)
            await world.stop(name)
            await trio.sleep(5)
            world.start(name)
            await world.nodes[name].ready.wait()
            await world.converge(60, stays_s=1)
            async with world.stream("m1", FollowLogs("web"), to="logs") as inlet:
                items = [item async for item in inlet]
            assert not [item.note for item in items if item.note]
            running = {id for ids in world.running().values() for id in ids}
            assert len(running) == 12 and running <= {item.line.task_id for item in items if item.line is not None}

    holds("output", story)


def test_a_worker_names_the_manager_that_it_is_connected_to_and_no_leader() -> None:
    """Its status called that manager the leader, whoever led."""

    async def story(world: World) -> None:
        await begun(world, 3, 2, 2)
        await world.stop(leader_of(world))
        await trio.sleep(10)
        managers = {node.node_id for node in world.nodes.values() if node.is_up and node.raft is not None}
        for name in ("w1", "w2"):
            status = await world.ask(name, GetNodeStatus(), to="node")
            assert status.registered_through in managers
            assert status.leader == ""

    holds("connected", story)


def test_a_revision_names_the_node_on_which_the_command_was_typed() -> None:
    """It named the leader, wherever the command was typed."""

    async def story(world: World) -> None:
        await world.boot(3, 0)
        typed_on = {}
        for name in ("m1", "m2", "m3"):
            view = await world.ask(name, CreateService(evolve(spec_of(1), name=f"by-{name}")))
            typed_on[view.service.id] = world.nodes[name].node_id
        authors = {}
        for id in typed_on:
            (revision,) = await world.ask("m1", ListRevisions(id))
            authors[id] = revision.author
        assert authors == typed_on

    holds("authors", story)


def test_who_follows_the_output_learns_soon_that_a_node_hangs_and_reads_on_when_it_is_back() -> None:
    """The link stands for minutes, and the other nodes' lines came as if nothing was missing."""

    async def story(world: World) -> None:
        world.script = lambda workload: Script(out=("one line",))
        await begun(world, 3, 2, 6)
        held = [name for name in ("w1", "w2") if world.nodes[name].machine.tasks.running()]
        hangs = held[0]
        id = world.nodes[hangs].machine.tasks.running()[0].task_id
        async with world.stream(leader_of(world), FollowLogs("web", follow=True), to="logs") as inlet:
            with trio.move_on_after(20):  # the lines that existed come in the order of time, which takes a while
                async for item in inlet:
                    assert not item.note
            world.pause(hangs)
            began = trio.current_time()
            while not (item := await inlet.receive()).note:
                pass
            assert 5 < trio.current_time() - began <= 16
            assert f"on {hangs} is not complete" in item.note and "continues when the node is back" in item.note
            await trio.sleep(5)
            world.resume(hangs)
            machine = world.nodes[hangs].machine
            machine.tasks.tasks[id].lines.append(LogLine(Stream.STDOUT, b"later", machine.clock.now()))
            with trio.fail_after(40):
                async for item in inlet:
                    if item.line is not None and item.line.data == b"later":
                        break
        await world.converge(60)

    holds("output of a node that hangs", story)
