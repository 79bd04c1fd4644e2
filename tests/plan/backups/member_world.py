"""Provides a test world in which three members of the service `db` keep each other's data, and have a backup policy."""

from __future__ import annotations

from attrs import evolve

from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.changes import Update
from swarm.model.readiness import Readiness
from swarm.model.specs import Members, Mount, Placement, Replicated
from swarm.model.states import NodeState, TaskState
from swarm.plan.backups.recovery_planner import RecoveryPlanner
from swarm.plan.backups.restore_planner import RestoresPlanner
from swarm.plan.requests.backup_policies import back_up_volume
from swarm.plan.requests.volume_restores import start_restore
from swarm.plan.volumes.member_replacement import MembersPlanner
from swarm.wire.messages.volume_restores import RestoreVolume
from tests.plan.backups.planner_world import PlannerWorld
from tests.plan.backups.world import BackupWorld
from tests.plan.volumes.world import World, database

NAMES = ("data-1", "data-2", "data-3")
MEMBERS = Members()


def make_members(*stems, members=MEMBERS, per_node=1):
    spec = database(mode=Replicated(3))
    mounts = tuple([Mount(f"/{stem}", stem + "-{{.Task.Slot}}") for stem in stems or ["data"]])
    task = evolve(
        spec.task, runtime=evolve(spec.task.runtime, mounts=mounts), placement=Placement(max_replicas=per_node)
    )
    return evolve(spec, task=task, members=members)


class _WorldWithPlanners(World):
    def __init__(self, nodes, *more):
        super().__init__(nodes, *more, RestoresPlanner(), RecoveryPlanner(), MembersPlanner())


class MemberWorld(PlannerWorld, BackupWorld, _WorldWithPlanners):
    """A world in which slot N runs on wN."""

    def __init__(self, spec=None, nodes="w1 w2 w3", **policy):
        self.contents = {}
        """For the token of each generation that began with an existing directory, that directory's token."""
        super().__init__(nodes)
        self.create(spec or make_members())
        self.run()
        self.add_target()
        for volume in [*self.store.volumes.all()]:
            self.set_policy(volume.name, **{"schedule": "", **policy})
        self.run()
        assert all(it.nodes == [f"w{it.name[-1]}"] for it in self.store.volumes.all())

    def _promote(self, node, order):
        if order.promotion.source == "directory":
            self.contents[order.generation.token] = self.get_content(order.promotion.token)
        super()._promote(node, order)

    def get_content(self, token):
        """Return the token of the generation in which a generation's data was created or restored."""
        return self.contents.get(token, token)

    def set_unready(self, slot):
        (task,) = [it for it in self.running("db") if it.slot == slot]
        self.report(task.id, TaskState.RUNNING, readiness=Readiness(closed_ports=(80,)))

    def lose(self, node, *, is_fenced=True):
        self.silent.add(node)
        self.fence(node) if is_fenced else self.set_node(node, state=NodeState.DOWN)
        self.pass_time(60)

    def revive(self, node):
        self.silent.discard(node)
        self.set_node(node, state=NodeState.READY)
        self.pass_time(60)

    def request_backup(self, name="data-1"):
        (operation,), changes = back_up_volume(self.store, name, "alice", self.now, self.ids)
        self.apply(changes)
        self.run()
        return self.operation(operation.id)

    def back_up(self, name="data-1"):
        """Make a backup, and return its finished operation."""
        self.pass_time(60)
        id = self.request_backup(name).id
        self.drain()
        return self.operation(id)

    def request(self, name="data-1", user=None, **fields):
        id = self.ids.new()
        self.commit(*start_restore(self.store, RestoreVolume(name, **fields), user, "alice", id, self.now))
        self.run()
        return id

    def download(self, id):
        assert self.operation(id).kind is OperationKind.RESTORE_VOLUMES
        self.commit(Update(evolve(self.operation(id), phase=OperationPhase.DOWNLOADED)))
        self.pass_time(30)
        return self.operation(id)

    def restore_now(self, name="data-1", **fields):
        return self.download(self.request(name, is_confirmed=True, **fields))

    def map_generations(self):
        """Return the generation of the directory that each running member has mounted, by slot."""
        return {it.slot: self.marker(it.node_id, name=f"data-{it.slot}").generation for it in self.running("db")}
