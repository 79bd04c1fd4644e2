"""The `backups` planner: queues, starts and cleans up the operations on each repository.

`repository_step.py` makes the decisions. This module tracks which repositories a change in the store can affect. In a
cluster without backup targets, it never plans.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import CLUSTER_REPOSITORY, IMAGES_REPOSITORY, build_repository_id
from swarm.model.changes import Kind, Transaction
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId, ServiceId
from swarm.model.objects import Node, Task, Volume
from swarm.model.stacks import BACKUP_STEP_KIND, Release
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import find_local_volumes
from swarm.plan.backups.groups import (
    BackupGroup,
    find_grouped_names,
    find_repository_group,
    list_backup_groups,
    list_regrouped_volumes,
)
from swarm.plan.backups.operations import list_unfinished_operations
from swarm.plan.backups.repository_step import RepositoryStep, count_jobs_by_node, is_occupying_node
from swarm.plan.backups.series import has_member_history
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.volumes.colocation import find_candidate_services
from swarm.plan.volumes.usage import is_used

GROUPS_KEY = "groups"
"""The planner key that recomputes the groups of volumes, and replans the repositories of the groups that have changed."""
ALL_KEY = "all"
"""The planner key that recomputes the groups, and replans all repositories. Neither key can be a repository's ID, which
contains a slash.
"""
_GROUP_PREFIX = "group:"
"""`group:NAME` is the planner key that recomputes only the group of the volume NAME."""


@frozen
class BackupsMemory:
    """The state that the `backups` planner keeps between passes."""

    has_targets: bool = False
    repositories_by_volume: Mapping[str, frozenset[str]] = field(factory=dict)
    """The IDs of the repositories to which each volume is currently backed up."""
    templated_services: frozenset[ServiceId] = frozenset()
    """The services that may mount a backed-up volume and have a template in a volume's name. The volumes of such a
    service's slot form a group only while the slot has tasks, so the groups change some time after the service is
    scaled.
    """
    busy: frozenset[str] = frozenset()
    """The IDs of the repositories that have unfinished operations."""
    awaited_nodes: Mapping[str, frozenset[NodeId]] = field(factory=dict)
    """For each repository whose next operation waits for other jobs to end, the nodes that run those jobs."""
    quarantined: frozenset[str] = frozenset()


class BackupsPlanner:
    """The `backups` planner. Its keys are repository IDs, `group:NAME`, `GROUPS_KEY` and `ALL_KEY`."""

    name = "backups"
    slice_keys = 20

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[BackupsMemory, Iterable[str]]:
        """Return the initial state, and `ALL_KEY` if the store has any backup object."""
        backups = view.backups
        has_objects = bool(backups.list_targets() or backups.list_repositories() or backups.list_operations())
        memory = BackupsMemory(bool(backups.list_targets()), quarantined=frozenset(quarantined_ids))
        return memory, (ALL_KEY,) if has_objects else ()

    def dirty(self, event: Event, memory: BackupsMemory) -> Iterable[str]:
        kind = event.kind
        if kind is Kind.TASK:
            if not memory.templated_services or (event.before is not None and event.after is not None):
                return ()
            task = event.object
            return (GROUPS_KEY,) if isinstance(task, Task) and task.service_id in memory.templated_services else ()
        if kind is Kind.BACKUP_TARGET:
            # Setting a policy writes its target unchanged.
            return () if event.is_noop else (ALL_KEY,)
        if isinstance(changed := event.object, BackupOperation):
            target, _, path = changed.repository.partition("/")
            if changed.kind is OperationKind.CHANGE_PASSWORD and changed.is_finished and path == CLUSTER_REPOSITORY:
                return (ALL_KEY,)  # the other repositories have waited for this one
            # Images expire with the backups of the cluster that need them.
            images = (build_repository_id(target, IMAGES_REPOSITORY),) if path == CLUSTER_REPOSITORY else ()
            return (changed.repository, *images, *_list_unblocked_repositories(event, memory))
        if isinstance(changed, BackupRepository):
            cluster = build_repository_id(changed.target, CLUSTER_REPOSITORY)
            return (changed.id, cluster) if changed.needs_cluster_backup else (changed.id,)
        if isinstance(changed, Backup):
            return (changed.repository,)
        if not memory.has_targets:
            return ()
        if kind is Kind.VOLUME:
            regroups = (_GROUP_PREFIX + changed.id,) if event.alters(Volume, _get_grouping_fields) else ()
            return (*regroups, *sorted(memory.repositories_by_volume.get(changed.id, ())), *sorted(memory.busy))
        if isinstance(changed, Release) and (event.after is None or not changed.is_running):
            # A pending policy step suspends retention. Resume retention even if the release ended before that step.
            names = [step.name for step in changed.changes if step.kind == BACKUP_STEP_KIND]
            return [id for name in names for id in sorted(memory.repositories_by_volume.get(name, ()))]
        if kind is Kind.SERVICE:
            regrouped = list_regrouped_volumes(event) if memory.repositories_by_volume else []
            return [GROUPS_KEY if name is None else _GROUP_PREFIX + name for name in regrouped]
        return sorted(memory.busy) if kind is Kind.NODE and memory.busy and event.alters(Node, _get_node_fields) else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: BackupsMemory, now: Instant, ids: IdGenerator
    ) -> Plan[BackupsMemory]:
        """Plan the next step of each of these repositories."""
        again: set[str] = set()
        regrouped = [key.removeprefix(_GROUP_PREFIX) for key in keys if key.startswith(_GROUP_PREFIX)]
        if GROUPS_KEY in keys or ALL_KEY in keys:
            memory, again = _index_groups(view, memory, None)
        elif regrouped:
            memory, again = _index_groups(view, memory, find_grouped_names(view, regrouped))
        if ALL_KEY in keys:
            again |= _list_all_repositories(view, memory)
        transactions: list[Transaction] = []
        wake: dict[str, Instant] = {}
        jobs, busy, awaited = count_jobs_by_node(view), set(memory.busy), dict(memory.awaited_nodes)
        for key in [key for key in keys if _is_repository_key(key) and key not in memory.quarantined]:
            with working_on(key):
                step = RepositoryStep(view, key, _find_group(view, memory, key), jobs, now, ids)
                transactions += filter(None, [step.plan()])
            (busy.add if list_unfinished_operations(view, key) else busy.discard)(key)
            awaited.pop(key, None)
            if step.awaited_nodes:
                awaited[key] = frozenset(step.awaited_nodes)
            if step.wake_at is not None:
                wake[key] = step.wake_at
        memory = evolve(memory, busy=frozenset(busy), awaited_nodes=awaited)
        return Plan(memory, tuple(transactions), wake, tuple(sorted(again.difference(keys))))


def _is_repository_key(key: str) -> bool:
    return key not in (GROUPS_KEY, ALL_KEY) and not key.startswith(_GROUP_PREFIX)


def _index_groups(
    view: StoreView, memory: BackupsMemory, names: Sequence[str] | None
) -> tuple[BackupsMemory, set[str]]:
    """Return the memory with the current groups of the named volumes, or of all volumes, and the IDs of the repositories
    that have gained or lost their group, or whose backups pause and resume with a service.
    """
    has_targets = bool(view.backups.list_targets())
    index = {} if names is None else dict(memory.repositories_by_volume)
    outdated = memory.repositories_by_volume.values() if names is None else [index.pop(it, frozenset()) for it in names]
    templated = set() if names is None else set(memory.templated_services)
    current, pausable = set[str](), set[str]()
    for group in list_backup_groups(view, names) if has_targets else ():
        repository = group.repository_id
        current.add(repository)
        if any(has_member_history(view, name) for name in group.names):
            pausable.add(repository)
        for name in group.covered_names:
            index[name] = index.get(name, frozenset()) | {repository}
            services = find_candidate_services(view, name)
            templated.update(it.id for it in services if any("{{" in source for source in find_local_volumes(it.spec)))
    memory = evolve(
        memory, has_targets=has_targets, repositories_by_volume=index, templated_services=frozenset(templated)
    )
    return memory, (set[str]().union(*outdated) ^ current) | pausable


def _list_all_repositories(view: StoreView, memory: BackupsMemory) -> set[str]:
    return {
        *[repository.id for repository in view.backups.list_repositories()],
        *[operation.repository for operation in view.backups.list_operations()],
        *[build_repository_id(target.name, CLUSTER_REPOSITORY) for target in view.backups.list_targets()],
    }.union(*memory.repositories_by_volume.values())


def _find_group(view: StoreView, memory: BackupsMemory, repository_id: str) -> BackupGroup | None:
    """Return the group that is backed up to this repository, or None. The memory is only a hint, and may be outdated."""
    repository = view.backups.get_repository(repository_id)
    if repository is not None:
        names: Iterable[str] = repository.volumes
    else:
        names = [name for name, ids in memory.repositories_by_volume.items() if repository_id in ids]
    return find_repository_group(view, repository_id, next(iter(names), ""))


def _list_unblocked_repositories(event: Event, memory: BackupsMemory) -> list[str]:
    before, after = event.before, event.after
    if not isinstance(before, BackupOperation) or not is_occupying_node(before):
        return []
    if isinstance(after, BackupOperation) and is_occupying_node(after) and after.node_id == before.node_id:
        return []
    return [id for id, nodes in memory.awaited_nodes.items() if before.node_id in nodes]


def _get_grouping_fields(volume: Volume) -> object:
    return volume.backup, volume.is_unlisted, is_used(volume)


def _get_node_fields(node: Node) -> object:
    return node.status.state, node.description.version, node.description.executors, node.volume_report
