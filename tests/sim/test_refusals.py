"""Tests that denials raised after a request has passed the initial authorization check still reach the user as denials."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from swarm.actors.exec import exec
from swarm.executors.exec import ExecSpec
from swarm.model.users import UserRole
from swarm.plan.requests import services as writes
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import run_world
from swarm.wire.messages.control import CreateService, FollowLogs
from swarm.wire.messages.events import FollowEvents
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.users import RemoveUsers, WriteUser
from tests.actors.engine_api.users.laptops import log_in
from tests.sim.test_audit import build_spec


def test_exec_is_denied_if_the_name_resolves_to_a_task_of_another_stack(monkeypatch):
    async def story(world):
        await world.boot(managers=1, workers=0)
        for name in ("shop_web", "blog_web"):
            await world.ask("m1", CreateService(build_spec(name)))
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        await trio.sleep(10)
        async with anna.link() as link:
            with pytest.raises(SwarmError, match="blog_web") as refused:
                async with link.stream(RunExec("shop_web", ExecSpec(("id",)), "s")) as inlet:
                    await anext(aiter(inlet))
        assert refused.value.code is ErrorCode.DENIED

    def find_foreign_task(view, name, node):
        return next(iter(view.tasks_of_service(view.get_service_by_name("blog_web").id)))

    monkeypatch.setattr(exec, "resolve_exec_task", find_foreign_task)
    assert run_world("1", story).violations == []


def test_refusal_inside_an_exception_group_is_not_reported_as_a_bug(monkeypatch):
    def refuse(*arguments, **options):
        raise ExceptionGroup("nursery", [SwarmError(ErrorCode.DENIED, "not allowed")])

    async def story(world):
        await world.boot(managers=1, workers=0)
        with pytest.raises(SwarmError) as refused:
            await world.ask("m1", CreateService(build_spec("web")))
        assert refused.value.code is ErrorCode.DENIED

    monkeypatch.setattr(writes, "create_service", refuse)
    assert run_world("1", story).violations == []


@pytest.mark.parametrize("change", [RemoveUsers(("anna",)), WriteUser("anna", is_new=False, revokes=True)])
@pytest.mark.parametrize(
    "stream", [RunExec("shop_web", ExecSpec(("sh",)), "s"), FollowLogs("shop_web", follow=True), FollowEvents()]
)
def test_revocation_ends_open_streams_within_a_second(monkeypatch, change, stream):
    async def run_forever(*arguments):
        await trio.sleep_forever()

    async def story(world):
        await world.boot(managers=2, workers=0)
        await world.ask("m1", CreateService(build_spec("shop_web")))
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        await trio.sleep(1)  # until the follower knows the login
        ended = trio.Event()

        async def follow():
            async with anna.link("m2") as link:
                with suppress(SwarmError):
                    async with link.stream(stream) as inlet:
                        async for _ in inlet:
                            pass
                ended.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow)
            await trio.sleep(5)
            assert not ended.is_set()
            await world.ask("m1", change, to="people")
            await trio.sleep(1)
            assert ended.is_set()

    monkeypatch.setattr(exec.ExecRelay, "_relay_exec", run_forever)
    assert run_world("1", story).violations == []
