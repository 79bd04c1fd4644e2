"""The work for a large valid spec does not grow with the product of its lists."""

from __future__ import annotations

import tracemalloc

from swarm.model.specs import Mount
from swarm.model.states import MountType
from swarm.plan.access.requirements import find_requirements
from tests.actors.control.deployers import ANNA, Cluster, build


def test_labels_are_not_copied_for_each_mount_that_reads_them():
    mounts = tuple(Mount(f"/{n}", f"blog_{n}{{{{.Service.Labels.k0}}}}", MountType.VOLUME) for n in range(200))
    spec, store = build(mounts=mounts, service={"labels": {f"k{n}": "v" for n in range(500)}}), Cluster().store
    tracemalloc.start()
    try:
        assert len(find_requirements(store, ANNA, spec)) == len(mounts)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()
