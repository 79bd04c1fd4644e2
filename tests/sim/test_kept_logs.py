"""Tests in a simulated cluster that the output of tasks outlives them."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.control.logs import broker, kept
from swarm.model.labels import STACK_LABEL
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.executor import TaskScript
from swarm.testing.holds import hold_machine
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, FollowLogs, LogItem, RemoveService
from tests.sim.scenario_helpers import (
    assert_no_violations,
    find_live_manager,
    get_leader_name,
    make_web_spec,
    update_web_service,
)


async def create_web(world: World, replicas: int = 1, word: str = "0") -> None:
    """Create the service `web`, whose tasks print the last word of their command."""
    world.script = lambda workload: TaskScript(err=(workload.spec.task.runtime.command[-1],))  # type: ignore[union-attr]  # a process
    await world.ask("m1", CreateService(evolve(make_web_spec(replicas, word), labels={STACK_LABEL: "shop"})))
    await world.converge(60, stays_s=1)


async def deploy(world: World, releases: range, replicas: int = 1) -> None:
    for release in releases:
        await update_web_service(world, evolve(make_web_spec(replicas, str(release)), labels={STACK_LABEL: "shop"}))
        await world.converge(60, stays_s=1)


async def read_items(world: World, who: str = "web", **options: Any) -> list[LogItem]:
    request = evolve(FollowLogs(who, notes_deletions=True), **options)
    async with world.stream(find_live_manager(world), request, to="logs") as items:
        return [item async for item in items]


async def read(world: World, who: str = "web", **options: Any) -> list[int | str]:
    """Return the release numbers that were printed, and the notes."""
    return [item.note if item.line is None else int(item.line.data) for item in await read_items(world, who, **options)]


def test_first_release_is_readable_after_50_deploys_and_a_restart_of_every_daemon() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 2)
        await create_web(world)
        await deploy(world, range(1, 51))
        for name in world.nodes:
            await world.crash(name)
            world.start(name)
        await world.converge(90)
        assert len(list(world.checkers.store.tasks())) <= 5
        items = await read_items(world, since=1.0)
        lines = [item.line for item in items if item.line is not None]
        assert sorted(int(line.data) for line in lines) == list(range(51)) and len(items) == 51
        assert [line.at for line in lines] == sorted(line.at for line in lines)
        assert await read_items(world, "shop", is_stack=True) == items
        first = lines[0]
        assert items[0].task_name == f"web.1.{first.task_id[:8]}"
        for name in (first.task_id, items[0].task_name):
            assert (await read_items(world, name))[1:] == items[:1]
        assert await read_items(world, since=lines[10].at, until=lines[47].at) == items[10:48]
        assert await read(world, text="17") == [17]
        assert len(await read(world, tail=1)) <= 5 + len(world.nodes)
        with pytest.raises(SwarmError, match="cannot be followed"):
            await read(world, follow=True, until=first.at)

    assert_no_violations("fifty deploys", story)


def test_follower_sees_each_line_once_through_deploys() -> None:
    async def story(world: World) -> None:
        await world.boot(3, 1)
        await create_web(world)
        await deploy(world, range(1, 8))
        found: list[bytes] = []
        async with world.stream(
            get_leader_name(world), FollowLogs("web", follow=True, joined=True), to="logs"
        ) as items:
            await deploy(world, range(8, 16))
            with trio.move_on_after(30):
                async for item in items:
                    found.append(item.line.data if item.line else item.note.encode())
        assert sorted(map(int, found)) == list(range(16))

    assert_no_violations("follower", story)


def test_removed_service_is_readable_until_its_name_is_reused() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 0)
        await create_web(world)
        await world.ask("m1", RemoveService("web"))
        await trio.sleep(10)
        for options in ({"who": "web", "follow": True}, {"who": "shop", "is_stack": True}):
            note, line = await read(world, **options)
            assert line == 0 and "the nodes have kept" in str(note)
        with pytest.raises(SwarmError, match="there is no service or task 'other'"):
            await read(world, "other")
        await create_web(world, word="1")
        assert await read(world) == await read(world, "shop", is_stack=True) == [1]

    assert_no_violations("removed", story)


def test_stack_includes_a_service_that_was_removed_from_it() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 0)
        await create_web(world)
        for name, word, stack in (("api", "1", "shop"), ("other", "2", "blog")):
            spec = evolve(make_web_spec(1, word), name=name, labels={STACK_LABEL: stack})
            await world.ask("m1", CreateService(spec))
            await world.converge(60, stays_s=1)
            await world.ask("m1", RemoveService(name))
        await trio.sleep(10)
        assert await read(world, "shop", is_stack=True) == [0, 1]

    assert_no_violations("pruned", story)


def test_tail_asks_few_nodes_and_hardly_waits_for_a_hung_one(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []

    async def hang(links: object, id: str, request: object, timeout_s: float) -> None:
        asked.append(id)
        await trio.sleep(timeout_s)
        raise SwarmError(ErrorCode.UNAVAILABLE, "no reply")

    async def story(world: World) -> None:
        await world.boot(1, 2)
        await create_web(world)
        await world.ask("m1", CreateService(evolve(make_web_spec(0), name="idle")))
        monkeypatch.setattr(kept, "ask_node", hang)
        monkeypatch.setattr(broker, "CONCURRENT_NODES_MAX", 2)
        with trio.fail_after(1):  # simulated time
            assert await read(world, tail=5) == [0]
        for name in ("idle", "typo"):
            asked.clear()
            with suppress(SwarmError):
                await read(world, name, tail=5)
            assert len(asked) == 2
        with pytest.raises(SwarmError, match="only 2 of 3 nodes"):
            await read(world, "typo", tail=5)

    assert_no_violations("brief", story)


def test_down_node_is_named_and_keeps_what_was_removed_meanwhile_until_it_leaves() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 1)
        await create_web(world, 2)
        await world.crash("w1")
        await trio.sleep(60)
        for release in range(1, 8):
            await update_web_service(world, make_web_spec(2, str(release)))
            await trio.sleep(10)
        found = await read(world, text="0")
        assert found[0] == "cannot check whether w1 kept any output of removed tasks: no reply"
        assert await read(world, text="0", notes_deletions=False) == found[1:], "as the Docker API asks"
        world.start("w1")
        await world.converge(60)
        assert await read(world, text="0") == [0] * (found.count(0) + 1)
        await world.ask("m1", RemoveService("web"))
        await trio.sleep(10)
        assert world.nodes["w1"].machine.kept_logs
        await world.leave("w1")
        assert not world.nodes["w1"].machine.kept_logs

    assert_no_violations("down", story)


def test_full_disk_drops_kept_output_and_the_reader_is_told() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 1)
        await create_web(world, 2)
        await deploy(world, range(1, 8), 2)
        assert await read(world, text="0") == [0, 0]
        world.nodes["w1"].machine.fill_disk(full=True)
        await trio.sleep(30)
        note, line = await read(world, text="0")
        assert line == 0 and "was dropped on w1" in str(note)
        world.nodes["w1"].machine.fill_disk(full=False)

    assert_no_violations("full", story)


def test_held_node_keeps_nothing_and_until_is_never_ignored() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 1)
        await world.stop("w1")
        hold_machine(world.nodes["w1"].machine)
        world.start("w1")
        await world.converge(60)
        await create_web(world, 2)
        await deploy(world, range(1, 8), 2)
        assert world.nodes["m1"].machine.kept_logs and not world.nodes["w1"].machine.kept_logs
        assert "was deleted with them" in str((await read(world, text="0"))[0])
        assert await read(world, until=1.0) == []
        with pytest.raises(SwarmError, match="while node w1 runs an older version"):
            await read(world, until=1.0, tail=1)

    assert_no_violations("held", story)
