"""Checks that planned maintenance discards no data and no work: rebalancing, draining a node with a job, and a drill.

Also checks that no change of a service or a replication rule prepares an unsafe failover.
"""

from __future__ import annotations

from math import inf

import trio

from swarm.model.events import Event
from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import Service, Task, Volume
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import ContainerSpec
from swarm.model.states import MountType, NodeState, TaskState
from swarm.model.volumes.mounts import owned_volumes
from swarm.model.volumes.replicas import OnLoss
from swarm.plan.services.moves import is_sent_away
from swarm.plan.volumes.colocation import group_of
from swarm.plan.volumes.consumers import unfinished_tasks
from swarm.testing.checks.checkers import Checkers
from swarm.testing.checks.volumes import DECISION_S, VolumeRules
from swarm.wire.messages.drills import StandStill
from swarm.wire.messages.rebalance import BeginMove


class MaintenanceRules:
    """Registers itself with the checkers. It assumes that every volume and bind mount holds data, and no drill accepts a loss."""

    def __init__(self, checkers: Checkers, volumes: VolumeRules) -> None:
        self._checkers = checkers
        self._volumes = volumes
        self._named: set[str] = set()
        """Services that an operator has asked to rebalance by name, which accepts that their data stays behind."""
        self._running_since: dict[TaskId, float] = {}
        self._replicated_since: dict[str, float] = {}
        """For each volume that would fail over by itself: since when that has been so."""
        self._automatic_since: dict[str, float] = {}
        """For each volume with `--on-loss copy`: since when it has had that rule."""
        checkers.on_event.append(self._see_event)
        checkers.on_message.append(self._see_message)
        checkers.on_restore.append(lambda index: self._replicated_since.clear())
        checkers.on_restore.append(lambda index: self._automatic_since.clear())

    def _see_message(self, message: object) -> None:
        if isinstance(message, BeginMove):
            self._named.add(message.service)
        elif isinstance(message, StandStill):
            self._check_drill(message.node_id)

    def _see_event(self, event: Event) -> None:
        before, after = event.before, event.after
        if isinstance(before, Task) and isinstance(after, Task):
            self._check_eviction(before, after)
        elif isinstance(before, Service) and isinstance(after, Service):
            self._check_lease_is_kept(before, after)
        elif isinstance(after, Volume):
            self._check_replicas_are_released(before, after)
            rule, is_at_rest = after.copies.rule, after.move is None and after.verification is None
            since = self._automatic_since.pop(after.name, trio.current_time())
            if rule.on_loss is OnLoss.COPY:
                self._automatic_since[after.name] = since
            if rule.on_loss is OnLoss.COPY and rule.max_age_s is None and after.copies.kept and is_at_rest:
                self._replicated_since.setdefault(after.name, trio.current_time())
            else:
                self._replicated_since.pop(after.name, None)

        elif isinstance(before, Volume):
            self._automatic_since.pop(before.name, None)

    def _check_lease_is_kept(self, before: Service, after: Service) -> None:
        if not before.spec.at_most_one or after.spec.at_most_one:
            return
        for name in owned_volumes(after.spec):
            # A rule that is being set at the same time may be committed first.
            if self._automatic_since.get(name, inf) < trio.current_time() - DECISION_S:
                self._checkers.fail(f"{after.spec.name} loses --at-most-one although volume {name} has --on-loss copy")

    def _check_replicas_are_released(self, before: object, after: Volume) -> None:
        if not isinstance(before, Volume) or not before.copies.rule.count or after.copies.rule.count:
            return
        is_alone = len(group_of(self._checkers.store, after)) == 1  # otherwise the rule of another volume may apply
        if is_alone and after.copies.kept and after.copies.recovery is None:
            self._checkers.fail(f"volume {after.name} still counts a replica after --copies 0")

    def _check_eviction(self, before: Task, after: Task) -> None:
        store, now = self._checkers.store, trio.current_time()
        spec, node = store.spec_of(after), store.node(after.node_id)
        if spec is None or node is None or after.status.state is not TaskState.RUNNING:
            return
        running_s = now - self._running_since.setdefault(after.id, now)
        mounts = spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()
        has_data = any(mount.type in (MountType.VOLUME, MountType.BIND) for mount in mounts)
        if has_data and is_sent_away(after) and not is_sent_away(before) and spec.name not in self._named:
            self._checkers.fail(f"rebalancing moves a task of {spec.name} away from its data")
        is_evicted = before.is_live and not after.is_live and after.has_reason(ReasonCode.NODE_DRAINED)
        may_finish = node.status.state is NodeState.READY and not node.spec.stops_stuck and running_s > DECISION_S
        if after.job_iteration is not None and is_evicted and may_finish:
            self._checkers.fail(f"a drain stops a task of job {spec.name} that has run for {running_s:.0f} s")

    def _check_drill(self, node_id: NodeId) -> None:
        store, settled = self._checkers.store, trio.current_time() - DECISION_S
        for writer in self._volumes.writers():
            work, volume = writer.task.workload, store.volumes.named(writer.volume)
            if volume is None or volume.nodes != [node_id] or work.node_id != node_id or not work.spec.at_most_one:
                continue
            group = [store.volumes.named(name) for name in self._volumes.used_together(volume.name)]
            is_replicated = all(one is not None and one.nodes == [node_id] and one.copies.kept for one in group)
            if any(one is not None and one.copies.rule.max_age_s is not None for one in group):
                continue  # the limit applies to all of them, and may rule out the failover
            if any(it.job_iteration is not None for one in group if one for it in unfinished_tasks(store, one.name)):
                continue  # a job has no lease, so the failover would wait for it
            has_holder = any(store.node(copy.node_id) is not None for copy in volume.copies.kept)
            since = max(self._replicated_since.get(volume.name, inf), self._running_since.get(work.task_id, inf))
            task = store.task(work.task_id)
            if is_replicated and has_holder and since < settled and task is not None and task.is_live:
                self._checkers.fail(f"a drill was allowed that sets volume {volume.name} back to its replica")
