"""The errors that operators see when image replication fails."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest
from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.images import images
from swarm.model.changes import Update
from swarm.model.specs import HostedImage
from swarm.runtime import open_scope
from swarm.testing.doubles.local_store import LocalStoreActor
from swarm.wire.messages.images import ListImages, ReportImageError
from tests.plan.requests.world import World


async def test_newest_errors_are_kept_when_the_limit_is_exceeded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(images, "RECORDED_ERRORS_MAX", 2)
    world = World()
    node = world.store.node(world.node("w1"))
    assert node is not None
    held = evolve(node.description, images=(HostedImage("sha256:new", "app", 1),))
    world.apply((Update(evolve(node, description=held)),))
    async with open_scope("manager") as scope:
        store = await scope.start("store", lambda: LocalStoreActor(world.store))
        router = SimpleNamespace(report_bug=None)
        context = SimpleNamespace(
            store=store, raft=None, view=lambda: world.store, node_id="w2", clock=None, router=router
        )
        actor = await scope.start("images", lambda: images.ImagesActor(cast(ManagerContext, context)))
        for digest in ("sha256:1", "sha256:2", "sha256:new"):
            await actor.ask(ReportImageError(digest, "no room"), timeout_s=5)
        (found,) = await actor.ask(ListImages(), timeout_s=5)
        assert found.trouble == ("w2: no room",)
