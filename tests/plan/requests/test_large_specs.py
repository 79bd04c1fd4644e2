"""Tests that the work for a large valid spec does not grow with the product of its list lengths."""

from __future__ import annotations

import tracemalloc
from unittest.mock import Mock

from swarm.model.specs import Mount
from swarm.model.states import MountType
from swarm.model.volumes.mounts import is_local_volume
from swarm.plan.access.requirements import find_requirements
from swarm.plan.volumes.colocation import find_colocated_names
from tests.plan.requests.deployers import ANNA, DEPLOYER, Cluster, build


def test_labels_are_not_copied_for_each_mount_that_reads_them():
    mounts = tuple(Mount(f"/{n}", f"blog_{n}{{{{.Service.Labels.k0}}}}", MountType.VOLUME) for n in range(200))
    spec, store = build(mounts=mounts, service={"labels": {f"k{n}": "v" for n in range(500)}}), Cluster().store
    tracemalloc.start()
    try:
        assert len(find_requirements(store, ANNA, spec)) == len(mounts)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_grouping_volumes_reads_each_template_only_a_few_times(monkeypatch):
    mounts = tuple(Mount(f"/{n}", f"shop_{n}_{{{{.Task.Slot}}}}") for n in range(100))
    cluster = Cluster()
    cluster.deploy(DEPLOYER, build(mounts=mounts))
    monkeypatch.setattr("swarm.model.volumes.mounts.is_local_volume", read := Mock(wraps=is_local_volume))
    assert len(find_colocated_names(cluster.store, ["shop_0_1"])) == len(mounts)
    assert 0 < read.call_count <= 3 * len(mounts)
