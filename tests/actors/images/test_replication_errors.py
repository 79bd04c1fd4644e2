"""What operators hear of copies that do not come."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest
from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.images import images
from swarm.model.changes import Update
from swarm.model.specs import HeldImage
from swarm.runtime import open_scope
from swarm.testing.doubles.local_store import LocalStoreActor
from swarm.wire.messages.images import ListImages, ReportImageTrouble
from tests.plan.requests.world import World


async def test_the_newest_are_told_however_many_there_were(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(images, "TROUBLES_MAX", 2)
    world = World()
    node = world.store.node(world.node("w1"))
    assert node is not None
    held = evolve(node.description, images=(HeldImage("sha256:new", "app", 1),))
    world.apply((Update(evolve(node, description=held)),))
    async with open_scope("manager") as scope:
        store = await scope.start("store", lambda: LocalStoreActor(world.store))
        router = SimpleNamespace(incident=None)
        context = SimpleNamespace(
            store=store, raft=None, view=lambda: world.store, node_id="w2", clock=None, router=router
        )
        actor = await scope.start("images", lambda: images.Images(cast(ManagerContext, context)))
        for digest in ("sha256:1", "sha256:2", "sha256:new"):
            await actor.ask(ReportImageTrouble(digest, "no room"), timeout_s=5)
        (found,) = await actor.ask(ListImages(), timeout_s=5)
        assert found.trouble == ("w2: no room",)
