"""The planners that a leader runs. `swarm what-if` and `swarm drill` run the same list, so they cannot omit one."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from swarm.plan.base import Planner
from swarm.plan.cron.planner import RunsPlanner
from swarm.plan.nodes.numbers import NumbersPlanner
from swarm.plan.nodes.root_rotation import RootPlanner
from swarm.plan.nodes.runtimes import RuntimesPlanner
from swarm.plan.reap import Reaper
from swarm.plan.scheduler.enforce import ConstraintEnforcer
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.scheduler.stranded_sidecars import PartedPlanner
from swarm.plan.services.global_services import GlobalPlanner
from swarm.plan.services.jobs import JobsPlanner
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.plan.start_order.planner import OrderPlanner
from swarm.plan.volumes.csi.planner import DriversPlanner
from swarm.plan.volumes.migration_planner import MovesPlanner
from swarm.plan.volumes.planner import VolumesPlanner
from swarm.plan.volumes.replication_planner import CopiesPlanner

PLANNERS: tuple[Callable[[], Planner[Any]], ...] = (
    Scheduler,
    ReplicatedPlanner,
    GlobalPlanner,
    JobsPlanner,
    ConstraintEnforcer,
    Reaper,
    NumbersPlanner,
    RuntimesPlanner,
    RootPlanner,
    OrderPlanner,
    RunsPlanner,
    VolumesPlanner,
    DriversPlanner,
    MovesPlanner,
    CopiesPlanner,
    PartedPlanner,
)
