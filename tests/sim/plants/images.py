"""Defines planted bugs in the retention of images that are in no registry, and the scenario that exposes them. See
`plants.py`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import trio

import swarm.actors.images.images as leader
import swarm.plan.images.needs as needs
from swarm.model.ids import RevisionNumber
from swarm.model.objects import Service
from swarm.model.specs import ContainerSpec, Replicated, ServiceSpec, TaskSpec, UpdateConfig
from swarm.plan.images.needs import (
    IMAGE_DELETION_SETTLE_S,
    IMAGE_REPLICAS_MIN,
    ImageDeletionGrants,
    find_image_consumers,
)
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.images import build_image, make_sharing_executors
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, GetService, RollbackService, UpdateService
from swarm.wire.messages.images import OfferImage, PruneImages, SpreadImage

Patch = tuple[Any, Any, Any]
DELETED_S = 15.0
"""Seconds after which all nodes have deleted the images that they may delete, but no replica has been restored yet."""
BUILDS = 4
"""The number of initial builds. The two oldest are reachable only with `rollback --to`."""


def deletions_counted_late() -> list[Patch]:
    """A replica is counted until its node reports the deletion, so all nodes may delete their replicas at once."""
    return [(ImageDeletionGrants, "_is_replica_counted", lambda self, digest, node: True)]


def new_leader_allows_deletions() -> list[Patch]:
    """A new leader does not wait for the deletions that the previous leader approved."""
    return [(needs, "IMAGE_DELETION_SETTLE_S", 0.0)]


def old_revisions_need_nothing() -> list[Patch]:
    """Only the images of current and previous revisions are kept."""

    def recent(*arguments: Any, **options: Any) -> Any:
        consumers = original(*arguments, **options)
        return {digest: found for digest, found in consumers.items() if any(one.is_recent for one in found)}

    original = needs.find_image_consumers
    return [(needs, "find_image_consumers", recent), (leader, "find_image_consumers", recent)]


PLANTS = (deletions_counted_late, new_leader_allows_deletions, old_revisions_need_nothing)


def make_spec(digest: str) -> ServiceSpec:
    """Return the spec of a service that runs the build with this digest."""
    task = TaskSpec(ContainerSpec(f"app:latest@{digest}"))
    return ServiceSpec("web", task, Replicated(2), update=UpdateConfig(2, 0.0, monitor_s=1))


async def deploy(world: World, number: int) -> Service:
    """Build an image on a manager, distribute it to all nodes, and run it."""
    build_image(world.nodes["m2"].machine, "app", f"sha256:{number:064}")
    async with world.stream("m2", OfferImage("app"), to="carrier") as inlet:
        digest = [item async for item in inlet][-1].digest
    await world.ask("m2", SpreadImage(digest), to="images")
    if number == 1:
        return (await world.ask("m2", CreateService(make_spec(digest)))).service
    known = (await world.ask("m2", GetService("web"))).service
    return (await world.ask("m2", UpdateService(known.id, known.version, make_spec(digest)))).service


async def prune_images_under_faults(world: World) -> None:
    """Prune images on all nodes at once, prune again later and right after a leader change, and then lose a machine."""
    world.executors = make_sharing_executors(world)
    await world.boot(managers=3, workers=1)
    await world.converge(within_s=30, stays_s=1)
    for number in range(1, BUILDS + 1):
        await deploy(world, number)
        await world.converge(within_s=60, stays_s=1)
    await trio.sleep(IMAGE_DELETION_SETTLE_S)
    await world.ask("m2", PruneImages(), to="images")
    await trio.sleep(DELETED_S)
    check_image_replicas(world, "after a clean-up")
    for number in range(BUILDS + 1, BUILDS + 3):
        await deploy(world, number)
        await world.converge(within_s=60, stays_s=1)
    await trio.sleep(IMAGE_DELETION_SETTLE_S)
    await world.ask("m2", PruneImages(), to="images")
    await trio.sleep(0.1)
    await prune_under_new_leader(world)
    check_image_replicas(world, "after clean-ups for two leaders")
    lost = "w1"
    await world.crash(lost, power=True)
    await trio.sleep(IMAGE_DELETION_SETTLE_S)
    check_image_replicas(world, f"after the loss of {lost}", without=lost)
    world.start(lost)
    await world.ask("m2", RollbackService("web", to_revision=RevisionNumber(1)))
    await world.converge(within_s=120)


async def prune_under_new_leader(world: World) -> None:
    """Isolate the leader, and prune images again on all other nodes."""
    first = world.leader
    assert first is not None
    others = [name for name in world.nodes if name != first.name]
    for name in others:
        world.network.block(name, first.name)
        world.network.block(first.name, name)
    asked = next(name for name in others if world.nodes[name].raft is not None)
    with trio.move_on_after(DELETED_S):
        while True:  # nodes find the new leader one by one
            with suppress(SwarmError):
                await world.ask(asked, PruneImages(), to="images", timeout_s=1.0)
            await trio.sleep(0.5)
    for name in others:
        world.network.unblock(name, first.name)
        world.network.unblock(first.name, name)


def check_image_replicas(world: World, when: str, without: str = "") -> None:
    """Check that every needed image is on enough nodes."""
    for digest in find_image_consumers(world.checkers.store):
        holders = [name for name, node in world.nodes.items() if digest in node.machine.images and name != without]
        if len(holders) < IMAGE_REPLICAS_MIN:
            world.checkers.fail(f"{when}, only {holders} have {digest}, which is needed")
