"""Checks that planned maintenance (rebalancing, draining a node that runs a job, or a drill) discards no data and no work.

Also checks that changing a service or a replication rule never sets up an unsafe failover.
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
from swarm.model.volumes.mounts import find_owned_volumes
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.plan.services.moves import is_marked_for_rebalance
from swarm.plan.volumes.colocation import find_volume_group
from swarm.plan.volumes.consumers import find_unfinished_consumers
from swarm.testing.checks.checkers import Checkers
from swarm.testing.checks.volumes import DECISION_DELAY_MAX_S, VolumeRules
from swarm.wire.messages.drills import FreezeNode
from swarm.wire.messages.rebalance import StartTaskMove


class MaintenanceRules:
    """The maintenance checker, which registers itself with `Checkers`.

    It assumes that every volume and bind mount holds data, and that no drill accepts data loss.
    """

    def __init__(self, checkers: Checkers, volumes: VolumeRules) -> None:
        self._checkers = checkers
        self._volumes = volumes
        self._named: set[str] = set()
        """The services that an operator has named explicitly in a rebalance request. Naming a service means accepting
        that its data stays on the old node.
        """
        self._running_since: dict[TaskId, float] = {}
        self._replicated_since: dict[str, float] = {}
        """The time at which each volume became eligible for automatic failover."""
        self._automatic_since: dict[str, float] = {}
        """The time at which `--on-loss copy` was set on each volume that has this rule."""
        checkers.on_event.append(self._handle_event)
        checkers.on_message.append(self._handle_message)
        checkers.on_restore.append(lambda index: self._replicated_since.clear())
        checkers.on_restore.append(lambda index: self._automatic_since.clear())

    def _handle_message(self, message: object) -> None:
        if isinstance(message, StartTaskMove):
            self._named.add(message.service)
        elif isinstance(message, FreezeNode):
            self._check_drill(message.node_id)

    def _handle_event(self, event: Event) -> None:
        before, after = event.before, event.after
        if isinstance(before, Task) and isinstance(after, Task) and after.one_off is None:
            self._check_eviction(before, after)
        elif isinstance(before, Service) and isinstance(after, Service):
            self._check_at_most_one_removal(before, after)
        elif isinstance(after, Volume):
            self._check_replicas_are_released(before, after)
            rule, is_at_rest = after.copies.rule, after.move is None and after.verification is None
            since = self._automatic_since.pop(after.name, trio.current_time())
            if rule.on_loss is FailoverPolicy.COPY:
                self._automatic_since[after.name] = since
            if rule.on_loss is FailoverPolicy.COPY and rule.max_age_s is None and after.copies.kept and is_at_rest:
                self._replicated_since.setdefault(after.name, trio.current_time())
            else:
                self._replicated_since.pop(after.name, None)

        elif isinstance(before, Volume):
            self._automatic_since.pop(before.name, None)

    def _check_at_most_one_removal(self, before: Service, after: Service) -> None:
        if not before.spec.at_most_one or after.spec.at_most_one:
            return
        for name in find_owned_volumes(after.spec):
            # A rule that is being set at the same time may be committed first.
            if self._automatic_since.get(name, inf) < trio.current_time() - DECISION_DELAY_MAX_S:
                self._checkers.fail(
                    f"--at-most-one was removed from service {after.spec.name} although volume {name} has "
                    "--on-loss copy"
                )

    def _check_replicas_are_released(self, before: object, after: Volume) -> None:
        if not isinstance(before, Volume) or not before.copies.rule.count or after.copies.rule.count:
            return
        is_alone = (
            len(find_volume_group(self._checkers.store, after)) == 1
        )  # otherwise the rule of another volume may apply
        if is_alone and after.copies.kept and after.copies.recovery is None:
            self._checkers.fail(f"volume {after.name} still lists a replica after being set to `--copies 0`")

    def _check_eviction(self, before: Task, after: Task) -> None:
        store, now = self._checkers.store, trio.current_time()
        spec, node = store.spec_of(after), store.node(after.node_id)
        if spec is None or node is None or after.status.state is not TaskState.RUNNING:
            return
        running_s = now - self._running_since.setdefault(after.id, now)
        mounts = spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()
        has_data = any(mount.type in (MountType.VOLUME, MountType.BIND) for mount in mounts)
        if (
            has_data
            and is_marked_for_rebalance(after)
            and not is_marked_for_rebalance(before)
            and spec.name not in self._named
            and not node.description.stalled
        ):
            self._checkers.fail(f"rebalancing moved a task of service {spec.name} away from its data")
        is_evicted = before.is_live and not after.is_live and after.has_reason(ReasonCode.NODE_DRAINED)
        may_finish = (
            node.status.state is NodeState.READY and not node.spec.stops_stuck and running_s > DECISION_DELAY_MAX_S
        )
        if after.job_iteration is not None and is_evicted and may_finish:
            self._checkers.fail(
                f"a node drain stopped a task of job {spec.name} that had been running for {running_s:.0f} s"
            )

    def _check_drill(self, node_id: NodeId) -> None:
        store, settled = self._checkers.store, trio.current_time() - DECISION_DELAY_MAX_S
        for writer in self._volumes.list_writers():
            work, volume = writer.task.workload, store.volumes.get_by_name(writer.volume)
            if volume is None or volume.nodes != [node_id] or work.node_id != node_id or not work.spec.at_most_one:
                continue
            group = [store.volumes.get_by_name(name) for name in self._volumes.find_colocated_volumes(volume.name)]
            is_replicated = all(
                member is not None and member.nodes == [node_id] and member.copies.kept for member in group
            )
            if any(member is not None and member.copies.rule.max_age_s is not None for member in group):
                continue  # the limit applies to all of them, and may rule out the failover
            if any(
                task.job_iteration is not None
                for member in group
                if member
                for task in find_unfinished_consumers(store, member.name)
            ):
                continue  # a job has no lease, so the failover would wait for it
            has_holder = any(store.node(copy.node_id) is not None for copy in volume.copies.kept)
            since = max(self._replicated_since.get(volume.name, inf), self._running_since.get(work.task_id, inf))
            task = store.task(work.task_id)
            if is_replicated and has_holder and since < settled and task is not None and task.is_live:
                self._checkers.fail(
                    f"a drill was allowed although it would roll volume {volume.name} back to its replica"
                )
