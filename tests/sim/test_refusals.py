"""Refusals that arise after a request has passed the gate reach the user as refusals."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.control.services import writes
from swarm.actors.exec import exec
from swarm.executors.programs import Program
from swarm.model.people import Access
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.programs import RunProgram
from tests.actors.engine_api.people.laptops import log_in
from tests.sim.test_audit import build_spec


def test_exec_is_refused_if_the_name_comes_to_mean_another_stacks_task(monkeypatch):
    async def story(world):
        await world.boot(managers=1, workers=0)
        for name in ("shop_web", "blog_web"):
            await world.ask("m1", CreateService(build_spec(name)))
        anna = await log_in(world, "anna", Access.DEPLOYER, "shop")
        await trio.sleep(10)
        async with anna.link() as link:
            with pytest.raises(SwarmError, match="blog_web") as refused:
                async with link.stream(RunProgram("shop_web", Program(("id",)), "s")) as inlet:
                    await anext(aiter(inlet))
        assert refused.value.code is ErrorCode.DENIED

    def find_foreign_task(view, name, node):
        return next(iter(view.tasks_of_service(view.service_named("blog_web").id)))

    monkeypatch.setattr(exec, "task_named", find_foreign_task)
    assert run_world("1", story).violations == []


def test_refusal_inside_an_exception_group_is_not_reported_as_a_bug(monkeypatch):
    def refuse(*arguments):
        raise ExceptionGroup("nursery", [SwarmError(ErrorCode.DENIED, "not allowed")])

    async def story(world):
        await world.boot(managers=1, workers=0)
        with pytest.raises(SwarmError) as refused:
            await world.ask("m1", CreateService(build_spec("web")))
        assert refused.value.code is ErrorCode.DENIED

    monkeypatch.setattr(writes, "create_service", refuse)
    assert run_world("1", story).violations == []
