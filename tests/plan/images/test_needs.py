"""Tests that an image needed by a revision never loses its last replica through deployments, rollbacks, cleanups or
node loss.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from swarm.model.ids import RevisionNumber, ServiceId
from swarm.model.objects import Revision, Service
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.plan.images import needs
from swarm.plan.images.needs import (
    ImageDeletionGrants,
    filter_needed_references,
    normalize_image_reference,
    plan_image_replicas,
)
from tests.plan.images.histories import Cluster, History

HISTORIES = 1_000


def test_needed_image_never_loses_its_last_replica_in_random_histories() -> None:
    problems = {seed: next(History(seed).run(), "") for seed in range(HISTORIES)}
    assert {seed: text for seed, text in problems.items() if text} == {}


def _plant_count_replicas_pending_deletion(patch: pytest.MonkeyPatch) -> None:
    """Plant a bug: two nodes may delete the last two replicas at the same time."""
    patch.setattr(ImageDeletionGrants, "_is_replica_counted", lambda self, digest, node: True)


def _plant_new_leader_ignores_earlier_grants(patch: pytest.MonkeyPatch) -> None:
    """Plant a bug: a new leader grants a deletion while those granted by the previous leader are still pending."""
    patch.setattr(needs, "IMAGE_DELETION_SETTLE_S", 0.0)


def _plant_no_minimum_replica_count(patch: pytest.MonkeyPatch) -> None:
    """Plant a bug: too few replicas are kept, so a lost node can take the only remaining one with it."""
    patch.setattr(needs, "IMAGE_REPLICAS_MIN", 0)


def _plant_no_replication(patch: pytest.MonkeyPatch) -> None:
    """Plant a bug: the replicas of a lost node are not replaced before the next node is lost."""
    patch.setattr("tests.plan.images.histories.plan_image_replicas", lambda view: ())


@pytest.mark.parametrize(
    "plant",
    [
        _plant_count_replicas_pending_deletion,
        _plant_new_leader_ignores_earlier_grants,
        _plant_no_minimum_replica_count,
        _plant_no_replication,
    ],
)
def test_planted_bug_is_detected(plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    assert any(next(History(seed).run(), "") for seed in range(HISTORIES))


def test_unneeded_image_is_deletable_immediately_and_recent_one_never() -> None:
    cluster = Cluster(5)
    history = History(0)
    history.cluster = cluster
    for machine in cluster.machines:
        for digest in ("old", "previous", "present", "other"):
            history.bring(machine, digest)
    for digest in ("old", "previous", "present"):
        cluster.deploy("web", digest)
    node = cluster.machines[0].id
    everything = ["old", "previous", "present", "other"]
    assert ImageDeletionGrants(0.0).allow(history.view, node, everything, 1.0) == ["other"], "a new leader waits"
    leader = ImageDeletionGrants(0.0)
    later = needs.IMAGE_DELETION_SETTLE_S
    assert [leader.allow(history.view, it.id, everything, later) for it in cluster.machines] == [
        ["old", "other"], ["old", "other"], ["old", "other"], ["other"], ["other"]
    ]  # fmt: skip


def test_missing_replica_is_created_on_the_node_with_the_fewest_images() -> None:
    history = History(0)
    history.cluster = cluster = Cluster(4)
    first, second, third, fourth = cluster.machines
    history.bring(first, "a")
    history.bring(second, "b")
    history.bring(third, "b")
    cluster.deploy("web", "a")
    assert [(copy.node_id, copy.image) for copy in plan_image_replicas(history.view)] == [(fourth.id, "app:latest@a")]
    assert [*plan_image_replicas(history.view, [*plan_image_replicas(history.view)])] == []
    (made,) = plan_image_replicas(history.view)
    history.bring(fourth, "a")
    first.is_lost = True
    assert [copy.node_id for copy in plan_image_replicas(history.view, [made])] == [second.id], "it has arrived"
    fourth.images.clear()
    fourth.told.clear()
    first.is_lost, fourth.is_up = False, False
    assert [copy.node_id for copy in plan_image_replicas(history.view, [made])] == [second.id], "it will not arrive"
    first.is_up = False
    assert [*plan_image_replicas(history.view)] == [], "nobody can give it"


def test_replicas_on_drained_nodes_are_not_counted() -> None:
    history = History(0)
    history.cluster = cluster = Cluster(4)
    first, second, third, fourth = cluster.machines
    for machine in (first, second):
        history.bring(machine, "a")
    cluster.deploy("web", "a")
    assert [*plan_image_replicas(history.view)] == []
    first.is_drained = second.is_drained = True
    assert {copy.node_id for copy in plan_image_replicas(history.view)} == {third.id, fourth.id}
    cluster.deploy("web", "b")
    cluster.deploy("web", "c")
    history.bring(third, "a")
    assert ImageDeletionGrants(0.0).allow(history.view, third.id, ["a"], needs.IMAGE_DELETION_SETTLE_S) == [], (
        "both others are on drained nodes"
    )


def test_engine_image_is_matched_by_digest_id_or_name() -> None:
    history = History(0)
    digest, id = "sha256:" + "a" * 64, "b" * 64
    for number, image in enumerate((f"nginx:1.27@{digest}", "redis", "ghcr.io/shop/api:2", id)):
        service = ServiceId(str(number))
        spec = ServiceSpec(service, TaskSpec(ContainerSpec(image)))
        history.cluster.all_services[service] = Service(service, spec, RevisionNumber(1))
        history.cluster.revisions[service] = [Revision(service, RevisionNumber(1), spec)]
    needed = {f"docker.io/library/nginx@{digest}", "redis:latest", "ghcr.io/shop/api:2", f"sha256:{id}"}
    others = {"nginx:1.27", "redis:7", "shop/api:2", f"nginx@sha256:{'c' * 64}", f"sha256:{'d' * 64}"}
    assert filter_needed_references(history.view, [*map(normalize_image_reference, needed | others)]) == {
        *map(normalize_image_reference, needed)
    }
