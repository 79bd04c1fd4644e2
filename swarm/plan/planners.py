"""Lists the planners that the leader runs. `swarm what-if` and `swarm drill` use the same list, so they cannot omit one."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from swarm.plan.backups.image_planner import ImageBackupsPlanner
from swarm.plan.backups.planner import BackupsPlanner
from swarm.plan.backups.recovery_planner import RecoveryPlanner
from swarm.plan.backups.restore_planner import RestoresPlanner
from swarm.plan.backups.verification_planner import VerificationsPlanner
from swarm.plan.base import Planner
from swarm.plan.cron.planner import RunsPlanner
from swarm.plan.nodes.failover_delay import FailoverDelayPlanner
from swarm.plan.nodes.numbers import NodeNumbersPlanner
from swarm.plan.nodes.root_rotation import RootRotationPlanner
from swarm.plan.nodes.runtimes import RuntimesPlanner
from swarm.plan.one_off import OneOffPlanner
from swarm.plan.reap import Reaper
from swarm.plan.scheduler.enforce import ConstraintEnforcer
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.scheduler.stranded_sidecars import StrandedSidecarPlanner
from swarm.plan.services.global_services import GlobalPlanner
from swarm.plan.services.jobs import JobsPlanner
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.plan.stacks.planner import ReleasesPlanner
from swarm.plan.stalls import StallsPlanner
from swarm.plan.start_order.planner import StartOrderPlanner
from swarm.plan.volumes.csi.planner import CsiVolumesPlanner
from swarm.plan.volumes.inventory import DataMountsPlanner
from swarm.plan.volumes.member_replacement import MembersPlanner
from swarm.plan.volumes.migration_planner import MovesPlanner
from swarm.plan.volumes.planner import VolumesPlanner
from swarm.plan.volumes.replication_planner import ReplicationPlanner

PLANNERS: tuple[Callable[[], Planner[Any]], ...] = (
    Scheduler,
    ReplicatedPlanner,
    GlobalPlanner,
    JobsPlanner,
    ConstraintEnforcer,
    Reaper,
    NodeNumbersPlanner,
    DataMountsPlanner,
    RuntimesPlanner,
    StallsPlanner,
    RootRotationPlanner,
    StartOrderPlanner,
    RunsPlanner,
    ReleasesPlanner,
    VolumesPlanner,
    CsiVolumesPlanner,
    OneOffPlanner,
    MovesPlanner,
    ReplicationPlanner,
    StrandedSidecarPlanner,
    BackupsPlanner,
    RestoresPlanner,
    VerificationsPlanner,
    ImageBackupsPlanner,
    RecoveryPlanner,
    FailoverDelayPlanner,
    MembersPlanner,
)
