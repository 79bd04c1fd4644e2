"""Tests replies, streams and denials in scripted scenarios, on whichever node a call arrives."""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.executors.base import LogLine, Stream
from swarm.testing.executor import TaskScript
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService, FollowLogs, GetService, ListRevisions, TakeBackup, WatchService
from swarm.wire.messages.node import GetNodeStatus
from tests.sim.intruder import FORBIDDEN, intruder
from tests.sim.scenario_helpers import (
    assert_no_violations,
    boot_with_web_service,
    get_leader_name,
    make_web_spec,
    update_web_service,
)


def test_forbidden_requests_from_workers_and_anonymous_peers_are_denied() -> None:
    outcome = run_world("intruder", intruder)
    assert outcome.violations == []
    assert outcome.probes["intruder refused"] == 2 * 2 * 2 * len(FORBIDDEN) + 2 * 2


def test_stream_reader_that_disconnects_under_backpressure_is_harmless() -> None:
    """Regression test: Ctrl-C during `swarm backup`, or at a stalled terminal, crashed the leader's control actor."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 2)
        large = evolve(make_web_spec(2), labels={"text": "x" * 300_000})
        await update_web_service(world, large)
        id = (await world.ask("m1", GetService("web"))).service.id
        for request in (TakeBackup(), WatchService(id)):
            async with world.stream("m1", request, window=1):
                await update_web_service(
                    world, make_web_spec(3 if isinstance(request, WatchService) else 2, request.__class__.__name__)
                )
                await trio.sleep(10)
            await trio.sleep(1)
        await world.converge(60)

    assert_no_violations("impatient", story)


def test_watch_reports_crash_loop_after_grace_period_and_retries_continue() -> None:
    """Regression test: `swarm svc create` waited forever."""

    async def story(world: World) -> None:
        world.script = lambda workload: TaskScript(runs_s=0.1, exit_code=3)
        await world.boot(1, 1)
        service = (await world.ask("m1", CreateService(make_web_spec(2)))).service
        began = trio.current_time()
        async with world.stream("m1", WatchService(service.id, hold_s=1.0, patience_s=30.0)) as inlet:
            async for progress in inlet:
                if progress.hopeless:
                    break
        assert progress.hopeless.startswith("web.1 (and 1 more) failed") and progress.failed_task
        assert 30 < trio.current_time() - began < 40
        world.script = lambda workload: TaskScript()
        await world.converge(60, stays_s=1)

    assert_no_violations("hopeless", story)


def test_logs_of_every_node_are_readable_after_leader_changes() -> None:
    """Regression test: a worker that kept its link to a former leader was missing from the logs from then on."""

    async def story(world: World) -> None:
        world.script = lambda workload: TaskScript(out=("one line",))
        await boot_with_web_service(world, 3, 4, 12)
        for _ in range(3):
            name = get_leader_name(world)
            await world.stop(name)
            await trio.sleep(5)
            world.start(name)
            await world.nodes[name].ready.wait()
            await world.converge(60, stays_s=1)
            async with world.stream("m1", FollowLogs("web"), to="logs") as inlet:
                items = [item async for item in inlet]
            assert not [item.note for item in items if item.note]
            running = {id for ids in world.get_running_task_ids().values() for id in ids}
            assert len(running) == 12 and running <= {item.line.task_id for item in items if item.line is not None}

    assert_no_violations("output", story)


def test_worker_status_names_its_connected_manager_and_no_leader() -> None:
    """Regression test: a worker's status reported its connected manager as the leader, even if it was not."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 2, 2)
        await world.stop(get_leader_name(world))
        await trio.sleep(10)
        managers = {node.node_id for node in world.nodes.values() if node.is_up and node.raft is not None}
        for name in ("w1", "w2"):
            status = await world.ask(name, GetNodeStatus(), to="node")
            assert status.registered_through in managers
            assert status.leader == ""

    assert_no_violations("connected", story)


def test_revision_author_is_the_node_where_the_command_was_run() -> None:
    """Regression test: the author was always the leader, wherever the command was run."""

    async def story(world: World) -> None:
        await world.boot(3, 0)
        typed_on = {}
        for name in ("m1", "m2", "m3"):
            view = await world.ask(name, CreateService(evolve(make_web_spec(1), name=f"by-{name}")))
            typed_on[view.service.id] = world.nodes[name].node_id
        authors = {}
        for id in typed_on:
            (revision,) = await world.ask("m1", ListRevisions(id))
            authors[id] = revision.author
        assert authors == typed_on

    assert_no_violations("authors", story)


def test_log_follower_is_notified_of_hung_node_and_resumes_when_it_returns() -> None:
    """Regression test: the link stays open for minutes, and the other nodes' lines arrived as if nothing were missing."""

    async def story(world: World) -> None:
        world.script = lambda workload: TaskScript(out=("one line",))
        await boot_with_web_service(world, 3, 2, 6)
        held = [name for name in ("w1", "w2") if world.nodes[name].machine.tasks.list_running()]
        hangs = held[0]
        id = world.nodes[hangs].machine.tasks.list_running()[0].task_id
        async with world.stream(get_leader_name(world), FollowLogs("web", follow=True), to="logs") as inlet:
            with trio.move_on_after(20):  # existing lines are sent in timestamp order, which takes a while
                async for item in inlet:
                    assert not item.note
            world.pause(hangs)
            began = trio.current_time()
            while not (item := await inlet.receive()).note:
                pass
            assert 5 < trio.current_time() - began <= 16
            assert f"on {hangs} is incomplete" in item.note and "will resume when the node reconnects" in item.note
            await trio.sleep(5)
            world.resume(hangs)
            machine = world.nodes[hangs].machine
            machine.tasks.tasks[id].lines.append(LogLine(Stream.STDOUT, b"later", machine.clock.now()))
            with trio.fail_after(40):
                async for item in inlet:
                    if item.line is not None and item.line.data == b"later":
                        break
        await world.converge(60)

    assert_no_violations("output of a node that hangs", story)
