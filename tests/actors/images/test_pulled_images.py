"""Tests when a node deletes the images that it has pulled: after seven days, on a full disk, and on request."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

from swarm.actors.dispatcher.permissions import check_description
from swarm.actors.images.node_images import CLEANUP_CHECK_INTERVAL_S, UNUSED_IMAGE_RETENTION_S, NodeImages
from swarm.model.specs import NodeDescription
from swarm.plan.images.pulled import EngineImage, PullRecord
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.images import FindNeededImages, ImageInstructions

DAY_S = 86_400.0


class Host:
    """A node's ledger and leader. The images are named by their digests. It has no transfer process."""

    image_directories = ("/images",)

    def __init__(self, *digests: str) -> None:
        self.images = {it: PullRecord(EngineImage(f"id-{it}", (), 1), (f"web@{it}",)) for it in digests}
        self.needed: set[str] = set()
        self.has_leader = True
        self.pulled_images = self
        context: Any = SimpleNamespace(clock=SimpleNamespace(now=lambda: trio.current_time() + DAY_S))
        fake: Any = self
        self.node = NodeImages(context, fake, fake, lambda: None, fake)

    @property
    def records(self) -> Collection[PullRecord]:
        return self.images.values()

    async def refresh(self) -> None:
        await trio.lowlevel.checkpoint()

    def mark_needed(self, ids: Collection[str], now: float) -> None:
        self.images = {key: evolve(it, needed_at=now) if it.image.id in ids else it for key, it in self.images.items()}

    async def remove(self, id: str) -> None:
        del self.images[id.removeprefix("id-")]

    async def ask_leader(self, to: str, request: FindNeededImages, *, timeout_s: float) -> tuple[str, ...]:
        if not self.has_leader:
            raise SwarmError(ErrorCode.UNAVAILABLE, "there is no leader")
        return tuple(self.needed.intersection(request.references))

    async def follow_leader(self, to: str, request: object, handle: Callable[[Any], None], *, window: int) -> None:
        self.instruct = handle
        await trio.sleep(math.inf)


@asynccontextmanager
async def run_host(*digests: str) -> AsyncIterator[Host]:
    host = Host(*digests)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(host.node.follow)
        await trio.sleep(1)
        yield host
        nursery.cancel_scope.cancel()


@pytest.fixture(autouse=True)
def refresh_rarely(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.actors.images.pulled_images.REFRESH_INTERVAL_S", DAY_S)


async def test_image_is_deleted_seven_days_after_it_was_last_needed(autojump_clock: MockClock) -> None:
    async with run_host("never", "once", "always") as host:
        host.needed = {"once", "always"}
        await trio.sleep(UNUSED_IMAGE_RETENTION_S - DAY_S)
        assert len(host.images) == 3
        host.needed = {"always"}
        await trio.sleep(UNUSED_IMAGE_RETENTION_S - DAY_S)
        assert [*host.images] == ["once", "always"]
        await trio.sleep(2 * DAY_S)
        assert [*host.images] == ["always"]


async def test_full_disk_takes_the_oldest_unneeded_images_until_it_has_room(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with run_host("needed", "recent", "stale") as host:
        host.needed = {"needed", "recent"}
        await trio.sleep(DAY_S)
        host.needed = {"needed"}
        monkeypatch.setattr("swarm.actors.images.pulled_images.is_disk_full", lambda _: len(host.images) > 2)
        await trio.sleep(CLEANUP_CHECK_INTERVAL_S)
        assert [*host.images] == ["needed", "recent"]


async def test_requested_deletions_need_the_leaders_consent(autojump_clock: MockClock) -> None:
    async with run_host("a", "b", "needed") as host:
        host.needed = {"needed"}
        for has_leader, instructions, left in (
            (False, ImageInstructions(clean_pulled=True), ["a", "b", "needed"]),
            (True, ImageInstructions(forget_pulled=("a", "needed")), ["b", "needed"]),
            (True, ImageInstructions(clean_pulled=True), ["needed"]),
        ):
            host.has_leader = has_leader
            host.instruct(instructions)
            await trio.sleep(1)
            assert [*host.images] == left


async def test_many_pulled_images_do_not_make_the_description_too_large(autojump_clock: MockClock) -> None:
    description = Host(*(f"sha256:{number:064}" for number in range(2_000))).node.described(NodeDescription())
    assert description.pulled_images
    check_description(description)
