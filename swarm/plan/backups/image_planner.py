"""The `image-backups` planner: backs up the images that services need, and restores those that no node has. Pure.

Its only record of earlier attempts is the finished operations, which stay in the store for an hour.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from swarm.backoff import compute_backoff_delay_s
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup
from swarm.model.backups.targets import IMAGES_REPOSITORY, BackupTarget, build_repository_id
from swarm.model.changes import Kind, Transaction
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import NEVER, IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Service
from swarm.model.specs import ContainerSpec
from swarm.model.states import Availability, NodeState
from swarm.model.store.view import StoreView
from swarm.plan.backups.images import find_image_backups, find_needed_images, find_target_images
from swarm.plan.backups.operations import queue_operation
from swarm.plan.backups.schedule import is_misdated
from swarm.plan.base import Plan
from swarm.plan.images.needs import extract_digest, find_image_replicas

RETRY_DELAY_S = 5.0
RETRY_DELAY_MAX_S = 900.0
SETTLE_S = 60.0
"""Seconds for which a successful operation is not repeated. A node needs a moment to report an image that it has restored."""
_KEY = "images"
_WATCHED_KINDS = frozenset([Kind.BACKUP_REPOSITORY, Kind.BACKUP, Kind.BACKUP_OPERATION, Kind.RELEASE])


class ImageBackupsPlanner:
    """The `image-backups` planner. It has a single key, and its memory is True if the cluster has a backup target."""

    name = "image-backups"
    slice_keys = 1

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[bool, Iterable[str]]:
        has_targets = bool(view.backups.list_targets())
        return has_targets, [_KEY] if has_targets else []

    def dirty(self, event: Event, memory: bool) -> Iterable[str]:
        if event.kind is Kind.BACKUP_TARGET:
            return (_KEY,)
        is_relevant = memory and (
            event.kind in _WATCHED_KINDS
            or (event.kind is Kind.NODE and event.alters(Node, _get_watched_node_fields))
            or (event.kind is Kind.SERVICE and event.alters(Service, lambda service: service.revision))
        )
        return (_KEY,) if is_relevant else ()

    def plan(self, view: StoreView, keys: Collection[str], memory: bool, now: Instant, ids: IdGenerator) -> Plan[bool]:
        """Queue the restores of all missing images, and the next backup for each target."""
        if not keys:
            return Plan(memory)
        if not view.backups.list_targets():
            return Plan(False)
        step = _PlanningStep(view, now, ids)
        groups = [*step.plan_restores(), *map(step.plan_backup, view.backups.list_targets())]
        return Plan(True, tuple(filter(None, groups)), {_KEY: min(step.wake_times)} if step.wake_times else {})


def _get_watched_node_fields(node: Node) -> object:
    description = node.description
    return node.status.state, node.spec.availability, description.images, description.executors, description.version


def list_image_restore_nodes(view: StoreView) -> list[Node]:
    """Return the nodes that can restore an image."""
    return [node for node in view.nodes() if _can_run_jobs(node) and node.spec.availability is not Availability.DRAIN]


def has_live_holder(holders: Iterable[Node]) -> bool:
    """Return whether one of an image's holders is not down, and so can be expected to serve it."""
    return any(node.status.state is not NodeState.DOWN for node in holders)


def _can_run_jobs(node: Node) -> bool:
    description = node.description
    is_capable = description.version >= Feature.BACKUPS and "docker" in description.executors
    return is_capable and node.status.state is NodeState.READY


class _PlanningStep:
    """One call of the planner."""

    def __init__(self, view: StoreView, now: Instant, ids: IdGenerator) -> None:
        self._view, self._now, self._ids = view, now, ids
        self._needed = find_needed_images(view)
        self._holders = find_image_replicas(view)
        self._attempts: dict[tuple[OperationKind, str], list[BackupOperation]] = {}
        """The operations on images, by kind and digest."""
        for operation in view.backups.list_operations():
            if operation.image:
                self._attempts.setdefault((operation.kind, extract_digest(operation.image)), []).append(operation)
        self.wake_times: list[Instant] = []

    def plan_backup(self, target: BackupTarget) -> Transaction:
        """Queue the backup of one image that the target lacks, unless its repository is busy with another."""
        repository_id = build_repository_id(target.name, IMAGES_REPOSITORY)
        repository, operations = self._view.backups.get_repository(repository_id), self._view.backups.list_operations
        if target.is_read_only or (repository is not None and repository.needs_sync):
            return ()
        if any(operation.image and not operation.is_finished for operation in operations(repository_id)):
            return ()
        stored, due = find_target_images(self._view, target), list[tuple[int, str, NodeId]]()
        for digest, image in self._needed.items():
            holders = [node for node in self._holders.get(digest, ()) if _can_run_jobs(node)]
            if not holders or (digest in stored and not self._has_new_name(holders, stored[digest])):
                continue
            attempts = self._attempts.get((OperationKind.BACK_UP_IMAGE, digest), ())
            attempts = [attempt for attempt in attempts if attempt.repository == repository_id]
            if self._is_due(attempts):
                failures = _count_failures_by_node(attempts)
                due.append((len(attempts), image, min(holders, key=lambda node: (failures[node.id], node.id)).id))
        if not due:
            return ()
        _, image, node_id = min(due)  # an image that always fails must not hold up the others
        return self._queue(target.name, OperationKind.BACK_UP_IMAGE, image=image, node_id=node_id)

    def _has_new_name(self, holders: Iterable[Node], backup: Backup) -> bool:
        """Return whether an image may have been shared under another name since its backup. Names decide which stacks
        may run it.
        """
        images = [image for node in holders for image in node.description.images if image.digest in backup.images]
        names = [shared for image in images for shared in image.all_names]
        # The time comes from the node's clock. If that time is in the future, wait for it: a backup made now would
        # still look older than the name.
        self.wake_times += [Instant(shared.shared_at) for shared in names if shared.shared_at > self._now]
        is_recent = any(backup.at < shared.shared_at <= self._now for shared in names)
        return is_recent and len({shared.name for shared in names}) > 1

    def plan_restores(self) -> list[Transaction]:
        """Queue a restore of each needed image that has a backup and no holder, starting with the images that tasks are
        waiting for.
        """
        backups = find_image_backups(self._view)
        missing = [
            digest
            for digest in self._needed
            if digest in backups and not has_live_holder(self._holders.get(digest, ()))
        ]
        nodes = list_image_restore_nodes(self._view)
        if not missing or not nodes:
            return []
        waiting, groups = self._find_waiting_nodes(), list[Transaction]()
        for digest in sorted(missing, key=lambda digest: digest not in waiting):
            attempts = self._attempts.get((OperationKind.RESTORE_IMAGE, digest), [])
            if all(attempt.is_finished for attempt in attempts) and self._is_due(attempts):
                groups.append(self._queue_restore(digest, backups[digest], attempts, nodes, waiting))
        return groups

    def _queue_restore(
        self,
        digest: str,
        backups: Sequence[Backup],
        attempts: Sequence[BackupOperation],
        nodes: Sequence[Node],
        waiting: Mapping[str, set[NodeId]],
    ) -> Transaction:
        # Each failure moves on to another node and another target, since either may be the cause.
        failures, tried = _count_failures_by_node(attempts), Counter(attempt.repository for attempt in attempts)
        node = min(nodes, key=lambda node: (failures[node.id], node.id not in waiting.get(digest, ()), node.id))
        backup = min(backups, key=lambda backup: (tried[backup.repository], -backup.at))
        repository = self._view.backups.get_repository(backup.repository)
        assert repository is not None, "a backup belongs to a repository"
        fields = {"image": self._needed[digest], "node_id": node.id, "snapshot": backup.snapshot}
        return self._queue(repository.target, OperationKind.RESTORE_IMAGE, **fields)

    def _find_waiting_nodes(self) -> dict[str, set[NodeId]]:
        """Return the nodes of the tasks that are meant to run, by the digest of their image."""
        nodes: dict[str, set[NodeId]] = {}
        for service in self._view.services():
            runtime = service.spec.task.runtime
            if isinstance(runtime, ContainerSpec):
                tasks = self._view.tasks_of_service(service.id)
                nodes.setdefault(extract_digest(runtime.image), set()).update(
                    task.node_id for task in tasks if task.is_live
                )
        return nodes

    def _is_due(self, attempts: Collection[BackupOperation]) -> bool:
        """Return whether the delay after the last of these finished attempts has passed. If not, request a wakeup."""
        attempts = [attempt for attempt in attempts if not is_misdated(attempt.finished_at, self._now)]
        last = max(attempts, key=lambda attempt: attempt.finished_at, default=None)
        due_at = NEVER
        if last is not None:
            failures = _count_failures_by_node(attempts).total()
            has_failed = last.phase is OperationPhase.FAILED
            delay_s = compute_backoff_delay_s(RETRY_DELAY_S, RETRY_DELAY_MAX_S, failures) if has_failed else SETTLE_S
            due_at = Instant(last.finished_at + delay_s)
        if self._now < due_at:
            self.wake_times.append(due_at)
        return self._now >= due_at

    def _queue(self, target: str, kind: OperationKind, **fields: object) -> Transaction:
        return queue_operation(self._view, target, IMAGES_REPOSITORY, (), kind, self._ids.new(), self._now, **fields)


def _count_failures_by_node(attempts: Iterable[BackupOperation]) -> Counter[NodeId]:
    return Counter(attempt.node_id for attempt in attempts if attempt.phase is OperationPhase.FAILED)
