"""Tests one-off tasks in a simulated cluster: from every manager, across a leader change, and when a party vanishes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
import trio

from swarm.executors.base import OUT_OF_MEMORY, Exit
from swarm.model.objects import Task
from swarm.model.one_off import OneOffSpec
from swarm.model.states import TaskState
from swarm.model.users import UserRole
from swarm.plan.one_off import ONE_OFF_LEASE_S
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Inlet
from swarm.testing.world import World
from swarm.wire.messages.exec import ExecInput, ExecOutput, RunExec
from swarm.wire.messages.one_off import RemoveOneOffTask
from swarm.wire.messages.users import RemoveUsers, RevokeAccessTokens, WriteUser
from tests.actors.engine_api.users.laptops import Laptop, log_in
from tests.sim.exec_client import get_keyboard
from tests.sim.scenario_helpers import assert_no_violations, boot_with_web_service, get_leader_name
from tests.sim.test_access_tokens import ask, create_token, exchange


@asynccontextmanager
async def run_cat(
    world: World, manager: str
) -> AsyncIterator[tuple[Callable[[bytes], Awaitable[None]], Inlet[ExecOutput]]]:
    """Start a one-off task that echoes its input. Yield a function that sends input, and the output."""
    keyboard, session = get_keyboard(world), f"{manager}-{trio.current_time()}"
    async with world.stream(
        manager, RunExec("web", OneOffSpec(("cat",), has_input=True), session), to="exec"
    ) as output:
        assert await output.receive() == ExecOutput()
        await trio.sleep(1)
        yield lambda data: keyboard.type(session, ExecInput(data)), output


async def run_detached(world: World, manager: str) -> str:
    """Start a detached task, and return its ID."""
    get_keyboard(world)
    request = RunExec("web", OneOffSpec(("work",), is_detached=True), f"{manager}-{trio.current_time()}")
    async with world.stream(manager, request, to="exec") as output:
        return [item async for item in output][-1].task_id


def list_one_off_tasks(world: World) -> list[Task]:
    return [task for task in world.checkers.store.tasks() if task.one_off is not None]


def list_hosts(world: World) -> list[str]:
    """Return the machines on which a one-off task is running."""
    return [name for name, node in world.nodes.items() for work in node.machine.tasks.list_running() if work.one_off]


def test_one_off_task_returns_its_exit_code_and_is_removed() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 2)
        for manager in ("m1", "m2", "m3"):
            async with run_cat(world, manager) as (send, output):
                await send(b"hello")
                await send(b"exit 7")
                assert [item async for item in output] == [ExecOutput(b"hello"), ExecOutput(exit_code=7)]
        async with run_cat(world, "m1") as (_, output):
            await world.ask("m2", RemoveOneOffTask(list_one_off_tasks(world)[-1].id))
            with pytest.raises(SwarmError, match="stopped before its command finished: removed by"):
                await output.receive()
        async with run_cat(world, "m1"):
            assert list_hosts(world)
        await trio.sleep(5)
        assert not list_one_off_tasks(world) and not list_hosts(world)

    assert_no_violations("one-off", story)


def test_client_is_told_why_the_command_was_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.testing.exec.Exit", lambda code: Exit(code, OUT_OF_MEMORY))

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 1)
        for code, notices in ((137, [ExecOutput(notice=OUT_OF_MEMORY)]), (0, [])):
            async with run_cat(world, "m1") as (send, output):
                await send(b"exit %d" % code)
                assert [item async for item in output] == [*notices, ExecOutput(exit_code=code)]

    assert_no_violations("one-off killed", story)


@pytest.mark.parametrize("victim", ["manager", "node"])
def test_one_off_task_is_stopped_after_a_daemon_on_its_path_crashes(victim: str) -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 3)
        manager = get_leader_name(world)
        async with run_cat(world, manager) as (_, output):
            name = manager if victim == "manager" else list_hosts(world)[0]
            await world.crash(name)
            with pytest.raises(SwarmError):
                await output.receive()
        await trio.sleep(3)
        world.start(name)
        await trio.sleep(ONE_OFF_LEASE_S + 20)
        assert not list_one_off_tasks(world) and not list_hosts(world)

    assert_no_violations(f"one-off {victim}", story)


@pytest.mark.parametrize("absence_s", [1, 120])
def test_detached_task_survives_the_crash_of_every_daemon(absence_s: float) -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 3)
        id = await run_detached(world, get_leader_name(world))
        hosts = list_hosts(world)
        for name in dict.fromkeys([*hosts, get_leader_name(world), *world.nodes]):
            await world.crash(name)
            await trio.sleep(absence_s)
            world.start(name)
            await trio.sleep(ONE_OFF_LEASE_S)
        assert [(task.id, task.is_up) for task in list_one_off_tasks(world)] == [(id, True)]
        assert len(hosts) == 1 and list_hosts(world) == hosts
        await world.ask("m2", RemoveOneOffTask(id))
        await trio.sleep(5)
        assert not list_one_off_tasks(world) and not list_hosts(world)

    assert_no_violations(f"detached {absence_s}", story)


def test_detached_task_is_not_run_again_after_a_power_failure() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 3)
        await run_detached(world, "m1")
        [host] = list_hosts(world)
        await world.crash(host, power=True)
        world.start(host)
        await trio.sleep(3 * ONE_OFF_LEASE_S)
        [task] = list_one_off_tasks(world)
        assert task.status.state is TaskState.SHUTDOWN and task.status.error
        assert not list_hosts(world)

    assert_no_violations("detached power", story)


def test_daemon_refuses_a_detached_task_with_a_terminal() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 0, 1)
        request = RunExec("web", OneOffSpec(has_terminal=True, is_detached=True), "session")
        async with world.stream("m1", request, to="exec") as output:
            with pytest.raises(SwarmError, match="cannot have standard input or a terminal"):
                await output.receive()

    assert_no_violations("detached terminal", story)


async def _detach_as(client: Laptop) -> str:
    async with client.link("m2") as link:
        request = RunExec("web", OneOffSpec(("work",), is_detached=True), f"user-{trio.current_time()}")
        async with link.stream(request) as output:
            return [item async for item in output][-1].task_id


ENDINGS = {
    "remove": (lambda token: [RemoveUsers(("anna",))], set()),
    "remove and add": (lambda token: [RemoveUsers(("anna",)), WriteUser("anna", UserRole.ADMIN)], set()),
    "revoke all": (lambda token: [WriteUser("anna", is_new=False, revokes=True)], set()),
    "demote": (lambda token: [WriteUser("anna", UserRole.VIEWER, (), False, is_new=False)], set()),
    "other stack": (lambda token: [WriteUser("anna", stacks=("blog",), is_new=False)], set()),
    "no privileges": (lambda token: [WriteUser("anna", has_power=False, is_new=False)], set()),
    "revoke token": (lambda token: [RevokeAccessTokens("anna", (token,))], {"login"}),
    "rotate token": (lambda token: [RevokeAccessTokens("anna", (token,), keeps_tasks=True)], {"login", "token"}),
    "invite": (lambda token: [WriteUser("anna", stacks=("web", "blog"), is_new=False)], {"login", "token"}),
    "expire": (lambda token: [], {"login", "token"}),
}
"""The requests of an admin, given the token's ID, and the credentials whose tasks must survive them."""


@pytest.mark.parametrize("ending", ENDINGS)
def test_detached_task_stops_when_its_author_may_no_longer_run_it(ending: str) -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 0, 1)
        login = await log_in(world, "anna", UserRole.DEPLOYER, "web")
        await world.ask("m1", WriteUser("anna", has_power=True, is_new=False), to="people")
        created = await create_token(world, 120)
        await trio.sleep(1)
        runner = await exchange(world, created.token)
        ids = {"login": await _detach_as(login), "token": await _detach_as(runner)}
        operators = await run_detached(world, "m1")
        assert "access token" in await ask(runner, RevokeAccessTokens("anna", (created.credential.id,), True))

        build_requests, survivors = ENDINGS[ending]
        for request in build_requests(created.credential.id):
            await world.ask("m3", request, to="people")
        await trio.sleep(130)
        if ending == "expire":
            await create_token(world)  # drops the expired one
            await trio.sleep(5)
        tasks = list_one_off_tasks(world)
        assert {task.id for task in tasks if task.is_up} == {operators, *(ids[name] for name in survivors)}
        assert len(list_hosts(world)) == 1 + len(survivors) and len(tasks) == 3
        assert all("anna" in task.reason.text for task in tasks if not task.is_up and task.reason)

    assert_no_violations(f"detached {ending}", story)
