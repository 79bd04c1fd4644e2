"""Provides services with untracked state, and the reports that their nodes would send."""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Create
from swarm.model.specs import ContainerSpec, Mount, Placement, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import MountType, TaskState
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from tests.plan.volumes.marker_world import MarkerWorld
from tests.plan.world import FAST

TARGET = "/data/db"
BIND = Mount(TARGET, "/srv/db", MountType.BIND)
MOUNTS = {DataMountKind.BIND: (BIND,), DataMountKind.ANONYMOUS: (Mount(TARGET),), DataMountKind.IMAGE: ()}
DATABASE, FILES, EMPTY = DirectoryContent.POSTGRESQL, DirectoryContent.FILES, DirectoryContent.EMPTY
SQLITE = "sqlite"


def make_spec(*mounts, name="db", replicas=1, **fields):
    return ServiceSpec(name, TaskSpec(ContainerSpec("1", mounts=mounts), restart=FAST), Replicated(replicas), **fields)


def pin(spec, node):
    return evolve(spec, task=evolve(spec.task, placement=Placement(constraints=(f"node.hostname=={node}",))))


class TieWorld(MarkerWorld):
    """A world in which `db` has state on the busy node w1, so that the scheduler would otherwise choose w2.

    The node reports `content`, unless that is None. `SQLITE` stands for files among which a scan has found a database.
    """

    def __init__(self, kind=DataMountKind.BIND, content=DATABASE, spec=None, **record):
        self.kind = kind
        super().__init__("w1")
        self.create(pin(make_spec(name="load", replicas=4), "w1"))
        self.create(spec or make_spec(*MOUNTS[kind]))
        self.run()
        if content is SQLITE:
            content, record = FILES, {"has_sqlite_file": True, **record}
        if content is not None:
            source = BIND.source if kind is DataMountKind.BIND else "f00d"
            self.commit(Create(DataMount("w1", kind, source, "db", 1, TARGET, content, **record)))
        self.add_node("w2")
        self.run()

    def report(self, id, state, **status):
        task = self.task(id)
        spec = self.store.spec_of(task)
        if state is TaskState.RUNNING and self.kind is DataMountKind.IMAGE and spec.name == "db":
            status["image_volumes"] = tuple({TARGET} - {mount.target for mount in spec.task.runtime.mounts})
        super().report(id, state, **{"image_volumes": task.status.image_volumes, **status})

    def update(self, name="db", **task_fields):
        spec = self.service(name).spec
        self.declare(evolve(spec, task=evolve(spec.task, force_update=spec.task.force_update + 1, **task_fields)))
        self.pass_time(30)

    def change_node(self, name="w1", **fields):
        self.set_node(name, **fields)
        self.pass_time(120)
