"""Tests that the doctor reports two servers on one directory, and no legitimate sharing."""

from __future__ import annotations

from itertools import cycle

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.labels import SHARED_DATA_LABEL
from swarm.model.specs import ContainerSpec, Global, Mount, Placement, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import MountType
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from tests.plan.conditions.findings import list_findings
from tests.plan.volumes.world import World

SERVER = ContainerSpec("postgres:17", mounts=(Mount("/d", "/srv/db", MountType.BIND),))
BACKUP = evolve(SERVER, image="restic")


@pytest.mark.parametrize(
    ("containers", "nodes", "content", "count"),
    [
        ([SERVER, evolve(SERVER, image="postgres:18"), BACKUP], "a", "postgresql", 2),
        ([evolve(SERVER, image="own")] * 2, "a", "postgresql", 2),
        ([SERVER, SERVER], "a b", "postgresql", 0),
        ([BACKUP, BACKUP], "a", "files", 0),
        ([evolve(SERVER, image="own"), BACKUP, BACKUP], "a", "postgresql", 0),
        ([SERVER, evolve(SERVER, labels={SHARED_DATA_LABEL: "true"})], "a", "postgresql", 0),
        ([evolve(SERVER, env=("PGDATA=/d/{{.Service.Name}}",))] * 2, "a", "postgresql", 0),
    ],
)
def test_findings(containers: list[ContainerSpec], nodes: str, content: str, count: int) -> None:
    world = World(nodes)
    names = [f"s{number}" for number in range(len(containers))]
    for name, container, node in zip(names, containers, cycle(nodes.split())):
        world.create(
            ServiceSpec(
                name, TaskSpec(container, placement=Placement(constraints=(f"node.id=={node}",))), Replicated(1)
            )
        )
    world.run()
    for name in names:
        (task,) = world.running(name)
        record = DataMount(
            task.node_id, DataMountKind.BIND, "/srv/db", name, task.slot, "/d", DirectoryContent(content)
        )
        world.commit(Create(evolve(record, service_id=task.service_id, is_in_use=True)))
    findings = list_findings(world, "volume")
    assert len(findings) == count
    assert all("s0.1 and s1.1" in finding.text and not finding.is_suggestion for finding in findings)


@pytest.mark.parametrize(("directory", "count"), [("{{.Node.ID}}", 0), ("{{.Task.Slot}}", 0), ("{{.Service.Name}}", 1)])
def test_global_service_on_a_network_share(directory: str, count: int) -> None:
    world = World("a b")
    world.create(ServiceSpec("db", TaskSpec(evolve(SERVER, env=(f"PGDATA=/d/{directory}",))), Global()))
    world.run()
    for task in world.running("db"):
        record = DataMount(
            task.node_id, DataMountKind.BIND, "/srv/db", "db", task.slot, "/d", DirectoryContent.POSTGRESQL
        )
        world.commit(Create(evolve(record, service_id=task.service_id, is_in_use=True, is_shared=True)))
    assert len(list_findings(world, "volume")) == count
