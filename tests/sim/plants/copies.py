"""Planted bugs in a volume's replicas and failovers. The random stories of `--story volumes` must find them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import trio
from attrs import evolve

from swarm.actors.agent.leases import LeaseKeeper
from swarm.actors.volumes import node_volumes
from swarm.plan.nodes.leases import Leases
from swarm.plan.requests import volumes as volume_requests
from swarm.plan.services import volume_failover
from swarm.plan.services.context import ServiceContext
from swarm.plan.volumes import failover, reconcile
from swarm.plan.volumes.replication_planner import CopiesPlanner
from swarm.plan.what_if import predict
from swarm.ports.volumes import procedures
from swarm.ports.volumes.replica_records import PauseTooLong
from swarm.transfer.messages import FailureKind
from swarm.transfer.volumes import execution
from swarm.transfer.volumes.pauses import ContainerPauses
from tests.sim.plants.volumes import Patch, everywhere


class _WithoutFlush:
    """A `VolumeStorage` whose `flush` does nothing."""

    def __init__(self, storage: Any) -> None:
        self._storage = storage

    def flush(self, volume: str) -> None:
        pass

    def __getattr__(self, name: str) -> Any:
        return getattr(self._storage, name)


def replica_is_not_flushed() -> list[Patch]:
    """A replica gets its name before its files are on the disk."""
    finish = procedures.finish_replica
    return [
        (procedures, "finish_replica", lambda storage, *rest, **more: finish(_WithoutFlush(storage), *rest, **more))
    ]


def deleted_replica_still_counts() -> list[Patch]:
    """Holders do not confirm their replicas."""
    return [(reconcile, "_is_confirmed", lambda *_: True)]


def failover_has_no_age_limit() -> list[Patch]:
    """`--on-loss copy` uses a replica of any age."""
    return everywhere(failover.is_too_old, lambda *_: False)


def silence_counts_as_off() -> list[Patch]:
    """A volume fails over from a silent node without an operator's word, and before its tasks have ended."""
    return [(failover, "_is_free", lambda *_: True)]


def copy_starts_before_the_lease_ends() -> list[Patch]:
    """The leader forgets that a cut-off node keeps its tasks for as long as its lease lasts."""
    return [(Leases, "left_s", lambda self, node_id, now: 0.0)]


def only_the_guard_kills() -> list[Patch]:
    """The daemon lets a task run on whose lease has expired and whose guard is dead."""

    async def enforce(self: Any, id: str) -> None:
        await trio.lowlevel.checkpoint()

    return [(LeaseKeeper, "_enforce", enforce)]


def at_most_one_misses_running_tasks() -> list[Patch]:
    """`svc update --at-most-one` does not replace the task, which therefore has no lease."""
    compare = ServiceContext._compare

    def ignore_flag(self: Any, old: Any) -> Any:
        return compare(self, old and evolve(old, at_most_one=self.spec.at_most_one))

    return [(ServiceContext, "_compare", ignore_flag)]


def replaced_data_is_deleted() -> list[Patch]:
    """A node deletes the data that it should set aside."""

    def set_aside(self: Any, name: str, wanted: str) -> str:
        self.move_to_trash(name)
        return wanted

    return [(procedures._Folder, "set_aside", set_aside)]


def drill_misses_a_failover() -> list[Patch]:
    """The forecast on which a drill relies lacks the planner of failovers."""
    return [(predict, "PLANNERS", tuple([one for one in predict.PLANNERS if one is not CopiesPlanner]))]


def rollback_removes_at_most_one() -> list[Patch]:
    """A rollback or an update takes `--at-most-one` away while `--on-loss copy` stays."""
    return everywhere(volume_failover.find_newly_unprotected_volume, lambda *_: None)


def replica_outlives_its_rule() -> list[Patch]:
    """`--copies 0` keeps the last replica on record, where a failover would use it at any age."""
    return [(volume_requests, "_release_replicas", lambda volume: volume)]


def stop_leaves_a_container_paused() -> list[Patch]:
    """A container is recorded only once the call that pauses it has returned."""

    async def pause_one(self: Any, container: str) -> None:
        await self._engine.pause(container)
        self._record.write([*self._record.read(), container])

    return [(ContainerPauses, "_pause_one", pause_one)]


def long_pause_is_retried() -> list[Patch]:
    """A round whose pause was too long is retried like any other failure."""
    return [(execution.FAILURE_KINDS, PauseTooLong, FailureKind.TEMPORARY)]


def early_target_reports_an_error() -> list[Patch]:
    """A target that asks before the source has its order tells operators about it."""
    return [(node_volumes.QUIET_S, FailureKind.UNKNOWN_TOKEN, 0.0)]


PLANTS: dict[Callable[[], list[Patch]], str] = {
    replica_is_not_flushed: "5",
    deleted_replica_still_counts: "536",
    failover_has_no_age_limit: "448",
    silence_counts_as_off: "49",
    copy_starts_before_the_lease_ends: "110",
    only_the_guard_kills: "163",
    at_most_one_misses_running_tasks: "156",
    replaced_data_is_deleted: "5",
    drill_misses_a_failover: "19",
    rollback_removes_at_most_one: "38",
    replica_outlives_its_rule: "4",
    stop_leaves_a_container_paused: "9",
    long_pause_is_retried: "22",
    early_target_reports_an_error: "2",
}
"""Each with a seed that has found it."""
