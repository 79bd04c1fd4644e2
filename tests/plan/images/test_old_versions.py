"""Tests which images `swarm image prune --keep` leaves, and that no rollback that may follow lacks its image."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from swarm.model.errors import SwarmError
from swarm.model.specs import UpdateConfig
from swarm.model.specs.services import get_image
from swarm.model.stacks import FailurePolicy
from swarm.model.states import TaskState, UpdateOrder
from swarm.plan.images.old_versions import find_kept_references, list_obsolete_tasks
from swarm.plan.stacks.declarations import load_parts
from swarm.plan.stacks.rollback import choose_rollback_target, find_previous_release
from tests.plan.stacks.world import StackWorld, declare, service


def ship_versions(*images: str) -> StackWorld:
    world = StackWorld()
    for number, image in enumerate(images):
        # The replica count makes each deploy a release, even if the image stays.
        assert world.ship(declare(service("web", image, replicas=1 + number % 2), service("db", "db:1"))).error == ""
    return world


@pytest.mark.parametrize(("keep", "versions"), [(1, "34"), (2, "234"), (9, "1234")])
def test_oldest_versions_go_first(keep: int, versions: str) -> None:
    world = ship_versions("web:1", "web:2", "web:3", "web:4")
    assert find_kept_references(world.store, keep) == {"db:1", *(f"web:{it}" for it in versions)}


def test_releases_with_the_same_images_are_one_version() -> None:
    world = ship_versions("web:1", "web:2", "web:3", "web:3", "web:3")
    assert find_kept_references(world.store, 1) == {"db:1", "web:2", "web:3"}


def test_service_that_left_the_stack_goes_with_its_last_release() -> None:
    world = ship_versions("web:1")
    world.ship(declare(service("web", "web:2")), prune=True)
    assert "db:1" in find_kept_references(world.store, 1)
    world.ship(declare(service("web", "web:3")))
    assert find_kept_references(world.store, 1) == {"web:2", "web:3"}


def test_only_finished_tasks_of_pruned_versions_lose_their_containers() -> None:
    world = ship_versions("web:1", "web:2", "web:3")
    kept = find_kept_references(world.store, 1)
    obsolete = [
        world.store.task(id) for node in world.store.nodes() for id in list_obsolete_tasks(world.store, node.id, kept)
    ]
    assert {world.program(task) for task in obsolete if task is not None} == {"web:1"}


def test_version_that_served_last_stays_while_its_successor_may_still_fail() -> None:
    world = StackWorld()
    world.create(service("web", "web:1"))
    world.pass_time(20)
    world.broken.add("web:2")
    for image, order in [("web:2", UpdateOrder.START_FIRST), ("web:3", UpdateOrder.STOP_FIRST)]:
        world.edit("web", image=image, update=UpdateConfig(1, 0.0, monitor_s=60, order=order))
        world.pass_time(20)
    assert {world.program(task) for task in world.store.tasks() if task.is_ready} == {"web:3"}
    assert "web:1" in find_kept_references(world.store, 1)


@pytest.mark.parametrize("seed", range(20))
def test_running_tasks_and_default_rollbacks_keep_their_images_at_any_time(seed: int) -> None:
    draw, world = random.Random(seed), ship_versions("web:0")
    for number in range(1, 9):
        image = f"web:{number}"
        if draw.random() < 0.5:
            world.broken.add(image)
        update = UpdateConfig(1, 0.0, monitor_s=5)
        world.deploy(declare(service("web", image, replicas=2, update=update)), draw.choice([*FailurePolicy]))
        for _ in range(draw.randint(0, 3)):
            world.pass_time(draw.choice((0.1, 3, 60)))
            view = world.store
            specs = [view.spec_of(task) for task in view.tasks() if task.status.state <= TaskState.RUNNING]
            targets = [find_previous_release(view, "shop", world.release.number)] if world.release.is_running else []
            with suppress(SwarmError):
                targets.append(choose_rollback_target(view, "shop", None))
            specs += [spec for it in targets if it for spec in load_parts(view, "shop", it.parts).services]
            assert {get_image(spec) for spec in specs if spec} <= find_kept_references(view, 1)
