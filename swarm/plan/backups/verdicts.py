"""Chooses the service that a verification starts, and decides whether a backup has passed. Pure.

A health check alone proves little, because most databases initialize an empty directory and then report that they are
healthy. So a backup fails if any of these holds:

1. Before the start: it has no files, has a damaged database, or lacks a database that the live service has.
2. The service exits or becomes unhealthy, and the isolation does not explain that.
3. After the start: there is a database that was not in the backup, or the backup's database was not opened.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from posixpath import join, normpath

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.verification import (
    StartReport,
    VerificationOutcome,
    VerificationResult,
    VerificationTask,
    VolumeSurvey,
)
from swarm.model.ids import Slot
from swarm.model.objects import Service
from swarm.model.sandbox import list_withheld_resources
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Replicated, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.mounts import expand_volume_names, find_candidate_slots
from swarm.model.volumes.programs import guess_program
from swarm.model.volumes.server_state import STAMPED_DATABASES
from swarm.plan.formatting import format_list
from swarm.plan.volumes.colocation import find_candidate_services
from swarm.plan.volumes.exclusive import DatabaseRole, find_database_role, list_service_paths

Copies = Mapping[str, VolumeSurvey]
"""The survey of each copy, by the name of the original volume."""

_MOUNT_REMEDY = "mount the volume at the directory in which the service keeps its data, and make a new backup"
_BACKUP_REMEDY = "check the live data, and make a new backup; `--backup ID` verifies an older one"


@frozen
class Consumer:
    """A slot that mounts some of a backup's volumes."""

    service: Service
    slot: Slot
    sources: Mapping[str, str]
    """The mount source of each of those volumes, by its name."""
    is_server: bool = False
    """Whether the slot serves a database in one of the live volumes."""

    @property
    def container(self) -> ContainerSpec:
        runtime = self.service.spec.task.runtime
        assert isinstance(runtime, ContainerSpec), "only containers mount volumes"
        return runtime

    def list_written(self) -> list[str]:
        """Return the names of the backup's volumes that the slot can write to."""
        writable = {mount.source for mount in self.container.mounts if not mount.read_only}
        return [name for name, source in self.sources.items() if source in writable]


def list_consumers(view: StoreView, volumes: Sequence[str]) -> list[Consumer]:
    """Return each service that mounts one of the volumes, with the slot that mounts the most. It may have no tasks."""
    consumers = []
    for service in {it.id: it for name in volumes for it in find_candidate_services(view, name)}.values():
        slots = {Slot(1), *(slot for name in volumes for slot in find_candidate_slots(name) if slot)}
        options = []
        for slot in sorted(slots):
            mounted = expand_volume_names(service.spec, service.id, slot)
            options.append(Consumer(service, slot, {name: mounted[name] for name in volumes if name in mounted}))
        best = max(options, key=lambda option: len(option.sources))
        paths = [it for it in list_service_paths(view, service.spec, best.slot) if it.path.source in volumes]
        is_server = any(find_database_role(view, service.spec, it) is DatabaseRole.SERVER for it in paths)
        consumers += [evolve(best, is_server=is_server)] if best.sources else []
    return sorted(consumers, key=lambda consumer: consumer.service.spec.name)


def choose_consumer(consumers: Sequence[Consumer], copies: Copies) -> Consumer | None:
    """Return the slot whose start proves the most, or None. A job is never started: it has no ready state."""

    def rank(consumer: Consumer) -> tuple[bool, ...]:
        spec, written = consumer.service.spec, consumer.list_written()
        databases = {database.content for name in written for database in copies[name].databases}
        health = consumer.container.health
        return (
            consumer.is_server or guess_program(consumer.container).server in databases,  # the volume may be lost
            bool(databases),
            bool(written),
            not any(it.service == other.service.spec.name for it in spec.after for other in consumers),
            health is not None and health.test[:1] != ("NONE",),
            spec.mode != Replicated(0),
        )

    return max([it for it in consumers if isinstance(it.service.spec.mode, Replicated)], key=rank, default=None)


def inspect_copies(view: StoreView, copies: Copies, consumer: Consumer | None) -> VerificationResult | None:
    """Return the failure that the restored files show without a start, or None."""
    for mount in _list_uncovered_mounts(view, copies, consumer):
        if mount.is_database or mount.parent_volume:
            return _fail(f"the backup lacks {mount.content.description} that {_describe_place(mount)}", _MOUNT_REMEDY)
    if all(copy.content is DirectoryContent.EMPTY for copy in copies.values()):
        has_data = any(_find_live_content(view, name) is not DirectoryContent.EMPTY for name in copies)
        return _fail("the backup is empty", _BACKUP_REMEDY if has_data else _MOUNT_REMEDY)
    for name, copy in copies.items():
        live = _find_live_content(view, name)
        if live.is_database and live not in (copy.content, *(database.content for database in copy.databases)):
            return _fail(f"volume {name} holds {live.description}, but its backup does not", _BACKUP_REMEDY)
        for database in copy.databases:
            if database.damage:
                return _fail(f"the database in {name} is damaged: {database.path}{database.damage}", _BACKUP_REMEDY)
    return None


def _find_live_content(view: StoreView, name: str) -> DirectoryContent:
    mounts = [mount for mount in view.data_mounts.list_for_source(name) if not mount.subpath]
    return max(mounts, key=lambda mount: mount.recency).content if mounts else DirectoryContent.UNKNOWN


def _list_uncovered_mounts(view: StoreView, copies: Copies, consumer: Consumer | None) -> list[DataMount]:
    """Return the directories with data that the live slot writes to, and that are not in the backup."""
    mounts = [] if consumer is None else view.data_mounts.list_for_slot(consumer.service.spec.name, consumer.slot)
    return [
        mount
        for mount in sorted(mounts, key=lambda mount: mount.target)
        if mount.is_in_use and mount.has_data and not (mount.is_read_only or mount.is_disposable)
        if not (mount.kind is DataMountKind.NAMED and mount.source in copies)
    ]


def _describe_place(mount: DataMount) -> str:
    kind = {DataMountKind.NAMED: f"volume {mount.source}", DataMountKind.BIND: "a bind mount"}
    return f"service {mount.service_name} has at {mount.target}, in {kind.get(mount.kind, 'an anonymous volume')}"


def judge_start(
    consumer: Consumer, copies: Copies, report: StartReport, *, has_waited: bool = True
) -> VerificationResult:
    """Return the verdict on a task that has started. `has_waited` says whether its node waits for a recovery."""
    name, after = consumer.service.spec.name, {survey.name: survey for survey in report.volumes}
    before = {copy.name: {(it.path, it.content) for it in copy.databases} for copy in copies.values()}
    caches = {normpath(it.target) for it in consumer.container.mounts if ANYWHERE_VOLUME_OPTION in it.options}
    for survey in report.volumes:
        for database in survey.databases if survey.target not in caches else ():
            if (database.path, database.content) not in before.get(survey.name, ()):
                place = normpath(join(survey.target, database.path))
                text = f"service {name} initialized {database.content.description} at {place}, which the backup lacks"
                return _fail(text, _MOUNT_REMEDY)
    written = [copies[volume] for volume in consumer.list_written() if copies[volume].name in after]
    stamped = [(it.name, db) for it in written for db in it.databases if db.content in STAMPED_DATABASES]
    opened = [
        new
        for copy, old in stamped
        for new in after[copy].databases
        if new.path == old.path and new.start_stamp not in (0, old.start_stamp)
    ]
    if stamped and not opened:
        text = f"service {name} started, but did not open {stamped[0][1].content.description} that is in the backup"
        if has_waited or report.has_health_check:
            return _fail(text, _MOUNT_REMEDY)
        remedy = "its recovery may need more time, so upgrade swarm on the node, or give the service a health check"
        return VerificationResult(VerificationOutcome.INCONCLUSIVE, text, remedy)
    if report.check_exit_code:
        return evolve(_fail(f"the check command exited with code {report.check_exit_code}", ""), output=report.output)
    return VerificationResult(
        VerificationOutcome.STARTED, output=report.output, has_health_check=report.has_health_check
    )


def judge_completion(*, has_check: bool) -> VerificationResult:
    """Return the verdict if a member's verify command has exited with 0, instead of serving the data."""
    if has_check:
        text = "the check command did not run, because the verify command had already exited"
        return VerificationResult(VerificationOutcome.INCONCLUSIVE, text, "make the verify command keep running")
    limit = "the verify command exited with 0, so its server was not observed"
    return VerificationResult(VerificationOutcome.STARTED, limits=(limit,))


def judge_failed_start(service: str, error: str, report: StartReport) -> VerificationResult:
    """Return the verdict on a task that has exited or become unhealthy, provided that isolation is not the cause."""
    return evolve(
        _fail(f"service {service} did not start on the backup: {error}", _BACKUP_REMEDY), output=report.output
    )


def list_missing_dependencies(view: StoreView, consumer: Consumer, copies: Copies) -> list[str]:
    """Describe what the service may need in order to start, and does not have in isolation.

    A database server is assumed to need no other service unless it declares so.
    """
    spec = consumer.service.spec
    missing = list_withheld_resources(spec, build_task_settings(consumer, copies, ""))
    has_peers = consumer.container.isolation.sidecar_target or any(
        other.id != consumer.service.id and _share_network(spec, other.spec) for other in view.services()
    )
    return [*missing, "the network"] if has_peers and not serves_database(consumer, copies) else missing


def _share_network(one: ServiceSpec, other: ServiceSpec) -> bool:
    return any(a.name.casefold() == b.name.casefold() for a in one.task.networks for b in other.task.networks)


def serves_database(consumer: Consumer, copies: Copies) -> bool:
    """Return whether the slot can write to a database in the backup."""
    return any(copies[name].databases for name in consumer.list_written())


def judge_isolation(consumer: Consumer, copies: Copies, missing: Sequence[str]) -> VerificationResult:
    """Return the verdict if the service starts neither on the backup nor on empty volumes."""
    text = f"service {consumer.service.spec.name} does not start in isolation, even on empty volumes"
    text += f": it may need {format_list(missing)}" if missing else ""
    if not serves_database(consumer, copies):
        return VerificationResult(VerificationOutcome.RESTORED, limits=(text,))
    remedy = "give the service its configuration files as configs or secrets, which the copy receives"
    return VerificationResult(VerificationOutcome.INCONCLUSIVE, text, remedy)


def build_task_settings(
    consumer: Consumer, copies: Copies, operation_id: str, command: Sequence[str] = ()
) -> VerificationTask:
    """Return the settings of the task that starts the slot on the copies."""
    pairs = [(source, copies[name].name) for name, source in consumer.sources.items()]
    return VerificationTask(operation_id, tuple(sorted(pairs)), tuple(command))


def list_limits(
    view: StoreView, copies: Copies, consumers: Sequence[Consumer], result: VerificationResult
) -> Iterator[str]:
    """Describe what a verification that has passed has not proven."""
    started = next((it for it in consumers if it.service.spec.name == result.service), None)
    if started is None:
        subject = "only jobs mount" if consumers else "no service mounts"
        yield f"{subject} {format_list(list(copies))}, so only the files were checked"
    elif result.outcome is VerificationOutcome.STARTED:
        if not result.has_health_check and started.service.spec.members is None:
            yield f"service {result.service} has no health check, so it only had to keep running"
        if others := [it.service.spec.name for it in consumers if it is not started]:
            yield f"not started: {format_list(others)}"
        if unused := [name for name in copies if name not in started.sources]:
            yield f"only the files of {format_list(unused)} were checked"
    for name, copy in copies.items():
        if copy.content is DirectoryContent.EMPTY and _find_live_content(view, name) is DirectoryContent.FILES:
            yield f"volume {name} has files now, but is empty in the backup"
    for mount in _list_uncovered_mounts(view, copies, started):
        yield f"the backup lacks the files that {_describe_place(mount)}"


def _fail(reason: str, remedy: str) -> VerificationResult:
    return VerificationResult(VerificationOutcome.FAILED, reason, remedy)
