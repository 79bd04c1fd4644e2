"""Provides a cluster with one of everything that can have a condition, and the incidents that can happen to it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.changes import Advance, Create, Delete, Kind, Update
from swarm.model.failures import TaskFailure
from swarm.model.health import FailedProbe, ProbeStage
from swarm.model.ids import Instant, NodeId, Slot, TaskId
from swarm.model.objects import Task
from swarm.model.readiness import MemberStatus
from swarm.model.specs import CronSchedule, DiskSpace, Members, MemorySpace, ReplicatedJob, RestartPolicy, UpdateConfig
from swarm.model.stacks import Release, ReleaseResult, Stack
from swarm.model.states import NodeState, RestartCondition, TaskState
from swarm.model.users import AccessToken, User
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.replicas import ReplicationPolicy, VolumeReplica
from swarm.plan.nodes.task_step import mark_health
from swarm.plan.volumes.planner import VolumesPlanner
from swarm.plan.volumes.reboots import REBOOT_LABEL
from tests.plan.backups.test_health import HealthWorld
from tests.plan.ingress.route_failures import ROUTE, RouteWorld
from tests.plan.world import World, spec

GIB = 1 << 30


class IncidentWorld(HealthWorld):
    """Two nodes that run a database with backups, a routed service and a scheduled job."""

    put_certificate = RouteWorld.put_certificate
    issue_certificate = RouteWorld.issue_certificate
    describe_nodes = RouteWorld.describe_nodes
    _get_node = RouteWorld._get_node

    def __init__(self) -> None:
        self._is_volume_scripted = False
        super().__init__()
        self.describe_nodes("w1 w2", executors=("docker", "process"), plugins=(MESH_PLUGIN,))
        for number, node in enumerate(list(self.store.nodes()), 1):
            self.commit(Update(evolve(node, number=number)))
        self.broken.add("broken")
        self.create(evolve(spec(replicas=2, update=UpdateConfig()), routes=(ROUTE,)))
        self.create(_make_job("done"))
        self.finishing.add("done")
        self.issue_certificate()
        self.commit(Create(Stack("shop")))
        self.run()
        self.homes = self.store.volumes.get_by_name("data").homes
        self._is_volume_scripted = True
        self.rehearsal._seats = [it for it in self.rehearsal._seats if it.planner.name != VolumesPlanner.name]

    def program(self, task: Task) -> str:
        return "db" if task.service_id == self.service("db").id else World.program(self, task)

    def agents(self) -> bool:
        """Run the tasks. After the setup, nodes report no directories, which would undo the incidents."""
        return World.agents(self) if self._is_volume_scripted else super().agents()

    def _step(self, task: Task) -> TaskState | None:
        return World._step(self, task) if self._is_volume_scripted else super()._step(task)

    def deploy(self, version: str) -> None:
        self.declare(evolve(spec(replicas=2, version=version, update=UpdateConfig()), routes=(ROUTE,)))

    def report_health(self, failure: FailedProbe | None) -> None:
        for task in self.running("db"):
            self.commit(
                Advance(task.id, status=evolve(mark_health(task.status, failure, self.now), applied_at=self.now))
            )

    def report_members(self, ready: int) -> None:
        """Report that many of three members as ready."""
        if self.store.get_service_by_name("kv") is None:
            self.create(evolve(spec("kv", replicas=3), members=Members()))
            self.run()
        for task in self.running("kv"):
            member = MemberStatus(is_ready=task.slot <= ready, was_ready=True)
            self.commit(Advance(task.id, status=evolve(task.status, member=member, applied_at=self.now)))

    def release(self, result: ReleaseResult, error: str = "") -> None:
        number = len(self.store.stacks.list_releases("shop")) + 1
        self.commit(Create(Release("shop", number, result=result, error=error)))

    def change_volume(self, **fields: Any) -> None:
        self.commit(Update(evolve(self.store.volumes.get_by_name("data"), **fields)))

    def leave_files(self) -> None:
        self.delete_files()
        record = DataMount(NodeId("w2"), DataMountKind.BIND, "/srv/old", "db", Slot(1), "/old", left_at=self.now)
        self.commit(Create(evolve(record, service_id=self.service("db").id)))

    def delete_files(self) -> None:
        for record in self.store.data_mounts.list_for_source("/srv/old"):
            self.commit(Delete(Kind.DATA_MOUNT, record.id))

    def copy_volume(self, age_s: float) -> None:
        copy = VolumeReplica(node_id=NodeId("w2"), hostname="w2", moment="m", at=Instant(self.now - age_s))
        copies = self.store.volumes.get_by_name("data").copies
        self.change_volume(copies=evolve(copies, rule=ReplicationPolicy(1, 60), kept=(copy,)))

    def kill_for_memory(self) -> None:
        """Record that a task of web was killed every two minutes."""
        web = self.service()
        for age_s in (240, 120, 0):
            id, at = TaskId(f"killed{len(self.store.failures.all())}"), Instant(self.now - age_s)
            self.commit(Create(TaskFailure(id, web.id, web.revision, at, exit_code=137, is_out_of_memory=True)))

    def set_token(self, days_left: int) -> None:
        token = AccessToken("t", "", Instant(self.now + days_left * 86400), last_used_at=self.now)
        token = evolve(token, created_at=Instant(token.expires_at - 90 * 86400))
        self.commit(Update(evolve(self.store.cluster, people=(User("ci", access_tokens=(token,)),))))


def _make_job(version: str) -> Any:
    job = spec("dump", version=version, mode=ReplicatedJob(), restart=RestartPolicy(RestartCondition.NONE))
    return evolve(job, schedule=CronSchedule("*/2 * * * *"))


INCIDENTS: dict[str, Callable[[IncidentWorld], object]] = {
    "a disk fills up": lambda it: it.describe_nodes("w2", low_disks=(DiskSpace("/data", 100 * GIB, 5 * GIB),)),
    "the disk is cleaned": lambda it: it.describe_nodes("w2", low_disks=()),
    "w1 fails": lambda it: it.set_node("w1", state=NodeState.DOWN),
    "w1 returns": lambda it: it.set_node("w1", state=NodeState.READY),
    "a proxy fails": lambda it: it.describe_nodes("w2", proxy_error="port 80 is in use"),
    "the proxy starts": lambda it: it.describe_nodes("w2", proxy_error=""),
    "an update fails": lambda it: it.deploy("broken"),
    "web is stopped": lambda it: it.scale(0),
    "an update succeeds": lambda it: it.deploy("2"),
    "the job breaks": lambda it: it.declare(_make_job("broken")),
    "the job hangs": lambda it: (it.finishing.clear(), it.declare(_make_job("done"))),
    "the job is fixed": lambda it: (it.finishing.add("done"), it.declare(_make_job("done"))),
    "a release fails": lambda it: it.release(ReleaseResult.FAILED, "web does not start"),
    "a release succeeds": lambda it: it.release(ReleaseResult.SUCCEEDED),
    "renewal fails": lambda it: it.issue_certificate(days_left=5, problem="no address", failing_since=it.now - 1e5),
    "the certificate is renewed": lambda it: it.issue_certificate(),
    "a backup fails": lambda it: it.fail(it.start()),
    "a backup completes": lambda it: it.complete(it.start()),
    "the data goes missing": lambda it: it.change_volume(homes=(evolve(it.homes[0], node_id=NodeId("")),)),
    "the data is found": lambda it: it.change_volume(homes=it.homes),
    "the copy is old": lambda it: it.copy_volume(3600),
    "a copy arrives": lambda it: it.copy_volume(0),
    "a reboot is interrupted": lambda it: it.label_node("w2", **{REBOOT_LABEL: f"{it.now:.0f}.active.active"}),
    "the reboot is finished": lambda it: it.label_node("w2"),
    "db is unhealthy": lambda it: it.report_health(FailedProbe("exit code 1", ProbeStage.OVERDUE, 600)),
    "db recovers": lambda it: it.report_health(None),
    "db leaves its files": lambda it: it.leave_files(),
    "the files are deleted": lambda it: it.delete_files(),
    "a member falls behind": lambda it: it.report_members(2),
    "a second member falls behind": lambda it: it.report_members(1),
    "the members catch up": lambda it: it.report_members(3),
    "the leader changes": lambda it: it.new_leader(),
    "web leaks memory": lambda it: (it.scale(2), it.kill_for_memory()),
    "the leak is fixed": lambda it: it.deploy("3"),
    "memory runs low": lambda it: it.describe_nodes("w2", low_memory=MemorySpace(4 * GIB, GIB // 8)),
    "memory is freed": lambda it: it.describe_nodes("w2", low_memory=None),
    "a token nears its expiry": lambda it: it.set_token(10),
    "the token is replaced": lambda it: it.set_token(90),
}
