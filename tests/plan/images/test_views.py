"""Tests how operators look up and list images."""

from __future__ import annotations

import pytest

from swarm.model.specs import HostedImage
from swarm.plan.images.views import ClusterImage, list_cluster_images, match_images
from tests.plan.images.histories import Cluster, History

IMAGES = [
    ClusterImage(HostedImage(f"sha256:{digit * 64}", name, 1), (), ())
    for digit, name in (("a", "app:latest"), ("b", "app:2"), ("c", "other:latest"))
]


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("app", ["app:latest"]),
        ("app:2", ["app:2"]),
        ("cccc", ["other:latest"]),
        ("sha256:bbbbbb", ["app:2"]),
        ("ccc", []),
        ("nothing", []),
    ],
)
def test_image_is_found_by_name_or_digest_prefix(text: str, found: list[str]) -> None:
    assert [one.image.name for one in match_images(IMAGES, text)] == found


def test_image_lists_its_nodes_and_the_revisions_that_need_it() -> None:
    history = History(0)
    cluster = history.cluster = Cluster(3)
    for machine in cluster.machines[:2]:
        history.bring(machine, "old")
    history.bring(cluster.machines[2], "new")
    for digest in ("old", "new", "old"):
        cluster.deploy("web", digest)
    found = {one.image.digest: (len(one.nodes), one.services) for one in list_cluster_images(history.view)}
    assert found == {"new": (1, ("web 2",)), "old": (2, ("web 3, 1",))}
