"""Tests that concurrent tasks of a service share one container listing."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from threading import Event
from typing import Any

import pytest
import trio
import trio.testing
from attrs import define, field

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.listings import ContainerLister
from swarm.model.ids import ServiceId
from tests.executors.docker.fake_engine import Answer, FakeEngine

WEB = ServiceId("web")


@define
class GatedContainerList:
    """The containers of a fake engine, whose list responses block until `may_answer` is set."""

    names: list[str] = field(factory=list)
    lists: int = 0
    may_answer: Event = field(factory=Event)
    status: int = 200

    def answer(self) -> Answer:
        self.lists += 1
        found: list[dict[str, Any]] = [
            {"Names": [f"/{name}"], "ImageID": "i", "Labels": {"swarm.task.id": name, "swarm.task.name": name}}
            for name in self.names
        ]
        assert self.may_answer.wait(60)
        return self.status, found if self.status == 200 else {"message": "out of order"}


@pytest.fixture
def shelf() -> GatedContainerList:
    return GatedContainerList(["a"])


@pytest.fixture
def listings(tmp_path: Path, shelf: GatedContainerList) -> Iterator[ContainerLister]:
    engine = FakeEngine(tmp_path / "e.sock", answers={"GET /containers/json": shelf.answer})
    with engine.running():
        yield ContainerLister(Engine(engine.env))
        shelf.may_answer.set()


async def wait_for_list_requests(shelf: GatedContainerList, count: int) -> None:
    while shelf.lists < count:
        await trio.sleep(0.01)


async def test_callers_arriving_during_listing_share_the_next_one(
    listings: ContainerLister, shelf: GatedContainerList
) -> None:
    found: list[int] = []

    async def ask() -> None:
        found.append(len(await listings.list_service_containers(WEB)))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await wait_for_list_requests(shelf, 1)
            shelf.names.append("b")
            for _ in range(5):
                nursery.start_soon(ask)
            await trio.testing.wait_all_tasks_blocked()
            shelf.may_answer.set()
    assert found == [1, 2, 2, 2, 2, 2], "a list from before the call may lack a container"
    assert shelf.lists == 2


async def test_cancelled_caller_does_not_affect_other_callers(
    listings: ContainerLister, shelf: GatedContainerList
) -> None:
    found: list[int] = []

    async def ask() -> None:
        found.append(len(await listings.list_service_containers(WEB)))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            async with trio.open_nursery() as cancelled:
                cancelled.start_soon(listings.list_service_containers, WEB)
                await wait_for_list_requests(shelf, 1)
                for _ in range(3):
                    nursery.start_soon(ask)
                await trio.testing.wait_all_tasks_blocked()
                cancelled.cancel_scope.cancel()
            shelf.may_answer.set()
    assert found == [1, 1, 1]


async def test_each_caller_gets_error_from_unreachable_engine(tmp_path: Path) -> None:
    listings = ContainerLister(Engine({"DOCKER_HOST": f"unix://{tmp_path}/nobody.sock"}))
    for _ in range(2):
        with pytest.raises(ExecutorError, match="is not responding"):
            await listings.list_service_containers(WEB)


async def test_callers_sharing_a_listing_share_its_error(listings: ContainerLister, shelf: GatedContainerList) -> None:
    errors: list[str] = []
    shelf.status = 500

    async def ask() -> None:
        with pytest.raises(TemporaryError, match="out of order") as raised:
            await listings.list_service_containers(WEB)
        errors.append(str(raised.value))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await wait_for_list_requests(shelf, 1)
            for _ in range(5):
                nursery.start_soon(ask)
            await trio.testing.wait_all_tasks_blocked()
            shelf.may_answer.set()
    assert len(errors) == 6
    assert shelf.lists == 2, "with an engine that hangs, each list takes a minute"
    shelf.status = 200
    assert len(await listings.list_service_containers(WEB)) == 1, "the next caller asks again"
