"""Tests which images count as pulled by swarm, and that a revision keeps its image whichever way it names it."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.specs import ContainerSpec, Replicated, ServiceSpec, TaskSpec
from swarm.plan.images.needs import filter_needed_references
from swarm.plan.images.pulled import (
    EngineImage,
    PullRecord,
    find_prunable_pulled_images,
    list_expired_records,
    list_pulled_images,
    record_pull,
    update_record,
)
from tests.plan.world import World

ID, DIGEST = f"sha256:{'1' * 64}", f"sha256:{'d' * 64}"
REFERENCES = ["web", "web:latest", "docker.io/library/web", f"web:1@{DIGEST}", f"docker.io/library/web@{DIGEST}"]


def pull(reference: str) -> PullRecord:
    """Return the record of a pull, after which the engine lists the image's digest, and its tag if it has no digest."""
    image = EngineImage(ID, ("web:latest",) * ("@" not in reference) + (f"web@{DIGEST}",), 5)
    assert record_pull(None, reference, image, is_new=False) is None
    record = record_pull(None, reference, image, is_new=True)
    assert record is not None
    return record


@given(st.sampled_from(REFERENCES), st.lists(st.sampled_from(["web:1", "mine:latest", f"mine@{DIGEST}"]), unique=True))
def test_image_with_any_foreign_name_is_the_users(reference: str, foreign_names: list[str]) -> None:
    record = pull(reference)
    image = EngineImage(ID, (*record.image.names, *foreign_names), 5)
    assert (update_record(record, image) is None) == bool(foreign_names)
    assert (record_pull(record, reference, image, is_new=False) is None) == bool(foreign_names)


@pytest.mark.parametrize("reference", REFERENCES)
def test_image_is_kept_while_an_older_revision_refers_to_it(reference: str) -> None:
    record, world = pull(reference), World()
    world.add_node("a", pulled_images=(record.describe(),))

    def count_deletable() -> tuple[int, int]:
        needed = filter_needed_references(world.store, record.references)
        return len([*find_prunable_pulled_images(world.store)]), len(list_expired_records([record], needed, 0.0))

    assert count_deletable() == (1, 1)
    world.create(ServiceSpec("web", TaskSpec(ContainerSpec(reference)), Replicated(0)))
    for tag in (2, 3):
        world.declare(ServiceSpec("web", TaskSpec(ContainerSpec(f"web:{tag}")), Replicated(0)))
    assert count_deletable() == (0, 0)
    assert [(it.image.digest, it.services) for it in list_pulled_images(world.store)] == [(DIGEST, ("web 1",))]


def test_image_whose_tag_has_moved_is_no_longer_needed_by_that_tag() -> None:
    record = update_record(pull("web"), EngineImage(ID, (f"web@{DIGEST}",), 5))
    assert record is not None and list_expired_records([record], {"web:latest"}, 0.0) == [record]
