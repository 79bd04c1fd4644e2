"""Decides how a verification begins, proceeds and ends. Pure.

    download -> inspect the copies -> start the service [-> start it on empty volumes] -> remove the task -> finish

The download is a restore into new names, which stays DOWNLOADED and is never swapped in. The second start happens only
if the first fails and the service has lost something in isolation: if it starts on empty volumes, the backup is at
fault. `verdicts.py` judges the observations. The node deletes the copies of every operation that has finished.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.model.backups.operations import BackupOperation, OperationPhase
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.verification import (
    Verification,
    VerificationHistory,
    VerificationOutcome,
    VerificationResult,
    VerificationTask,
    VolumeSurvey,
    build_copy_name,
)
from swarm.model.changes import Advance, Create, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, NodeId, TaskId
from swarm.model.objects import Node, Task
from swarm.model.one_off import OneOff
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.sandbox import build_sandbox_spec
from swarm.model.specs import NO_RESOURCES, Resources, ServiceSpec
from swarm.model.states import Availability, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span
from swarm.model.users import USER_PREFIX, UserRole, owns_name
from swarm.plan.backups import verdicts
from swarm.plan.backups.operations import sanitize_error
from swarm.plan.backups.restores import choose_restore_node, list_unfinished_restores, queue_restore
from swarm.plan.backups.schedule import find_latest_valid_backup
from swarm.plan.backups.sources import find_node_problem
from swarm.plan.backups.verdicts import Consumer, Copies
from swarm.plan.holds import check_cluster_hold, explain_hold
from swarm.plan.ownership import resolve_user
from swarm.plan.quotas import describe_one_off_quota_excess
from swarm.plan.volumes.targets import MoveTargets

PLACEMENT_TIMEOUT_S = 60.0
"""Seconds for which the task may wait for its node to have room. The copy occupies disk space meanwhile."""
START_TIMEOUT_S = 2 * 3600.0
"""Seconds for the task to pull its image, become healthy and pass the check command."""
REMOVAL_TIMEOUT_S = 120.0
"""Seconds for which a decided verification waits for its task to be gone."""
_DOWNLOAD_REMEDY = "if the storage is damaged, run `swarm backup-target check {target}`, and make a new backup"
_REMOVAL_REASON = TaskReason(ReasonCode.NOT_RESTARTED, "the verification has ended")


def list_running_verifications(view: StoreView) -> list[BackupOperation]:
    """Return the verifications that have not finished."""
    return [operation for operation in list_unfinished_restores(view) if operation.verification is not None]


def choose_verification_node(view: StoreView, repository: BackupRepository) -> Node:
    """Return the node for the copies. Raises PRECONDITION if there is none.

    It is the node of the originals, unless that is unusable, or has no room for a second task while another node does.
    """
    names = [build_copy_name(name, "new") for name in repository.volumes]
    node = choose_restore_node(view, names, beside=repository.volumes)
    specs = [consumer.service.spec for consumer in verdicts.list_consumers(view, repository.volumes)]
    if all(_has_room(view, node, spec.task.resources.reservations) for spec in specs):
        return node
    other_id = MoveTargets(view).choose([*filter(None, map(view.volumes.get_by_name, repository.volumes))])
    other = None if other_id is None or _find_node_obstacle(view, other_id) else view.node(other_id)
    return other or node


def _has_room(view: StoreView, node: Node, needed: Resources) -> bool:
    usage, capacity = view.get_node_usage(node.id), node.description.resources
    return (not needed.nano_cpus or usage.nano_cpus + needed.nano_cpus <= capacity.nano_cpus) and (
        not needed.memory_bytes or usage.memory_bytes + needed.memory_bytes <= capacity.memory_bytes
    )


def queue_verification(
    view: StoreView,
    repository: BackupRepository,
    backup: Backup,
    node: Node,
    verification: Verification,
    id: str,
    now: Instant,
    requested_by: str = "",
) -> Transaction:
    """Return the transaction that creates the verification `id`. Raises PRECONDITION if it could not run."""
    check_cluster_hold(view, Feature.VERIFICATION, "verifying a backup")
    if older := view.versions.list_older_managers(Feature.VERIFICATION):
        text = f"verifying a backup needs a newer version of swarm on these managers: {', '.join(older)}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "upgrade every manager"})
    if reason := _find_node_obstacle(view, node.id):
        raise SwarmError(ErrorCode.PRECONDITION, f"cannot verify a backup there: {reason}")
    names = [build_copy_name(name, id) for name in repository.volumes]
    *others, created = queue_restore(view, backup, names, node.id, id, now, requested_by=requested_by)
    assert isinstance(created, Create) and isinstance(created.object, BackupOperation), "the last change creates it"
    is_of_newest = backup == find_latest_valid_backup(view, repository.id, now)
    operation = evolve(created.object, verification=evolve(verification, is_of_newest=is_of_newest))
    # The update changes nothing, but makes two concurrent verifications of one repository conflict.
    return (*others, Update(repository), Create(operation))


def record_copies(operation: BackupOperation, copies: Sequence[VolumeSurvey]) -> BackupOperation:
    """Return the operation with the surveys that its node has reported, if it is a verification."""
    if operation.verification is None:
        return operation
    kept = tuple(copies[: len(operation.destinations)])
    return evolve(operation, verification=evolve(operation.verification, copies=kept))


def get_result(view: StoreView, operation: BackupOperation) -> VerificationResult | None:
    """Return a verification's result, or None if it has none yet. Others may end the operation without storing one."""
    verification = operation.verification
    assert verification is not None, "the operation must be a verification"
    if verification.result is not None or not operation.is_finished:
        return verification.result
    if verification.is_canceled or not operation.started_at or find_node_problem(view, operation.node_id):
        result = _give_up(operation.error)
    else:
        remedy = _DOWNLOAD_REMEDY.format(target=operation.repository.partition("/")[0])
        result = VerificationResult(VerificationOutcome.FAILED, f"it cannot be restored: {operation.error}", remedy)
    return evolve(result, snapshot=operation.snapshot, at=operation.finished_at)


def add_to_history(history: VerificationHistory, verification: Verification) -> VerificationHistory:
    """Return the history with a verification's result. A manual one counts only if it judges the newest backup."""
    result = verification.result
    assert result is not None, "the verification must have a result"
    if result.outcome is VerificationOutcome.STARTED:
        history = evolve(history, started=evolve(result, output=()))
    if result.outcome is VerificationOutcome.INCONCLUSIVE:
        return history if verification.author else evolve(history, inconclusive=result, attempts=history.attempts + 1)
    if not verification.is_of_newest:
        return history
    if result.outcome.has_passed:
        return VerificationHistory(history.started, evolve(result, output=()))
    # A check command may have failed because it was mistyped.
    return history if verification.command else VerificationHistory(history.started, result, None, history.attempts + 1)


def _find_node_obstacle(view: StoreView, node_id: NodeId) -> str:
    node, name = view.node(node_id), format_node_name(view, node_id)
    if (problem := find_node_problem(view, node_id)) or node is None:
        return problem
    if reason := explain_hold([node], Feature.VERIFICATION):
        return f"on node {name}, {reason}"
    if node.description.version < Feature.VERIFICATION:
        return f"node {name} runs an older version of swarm; upgrade it first"
    return f"node {name} is drained" if node.spec.availability is Availability.DRAIN else ""


def _give_up(reason: str, remedy: str = "") -> VerificationResult:
    return VerificationResult(VerificationOutcome.INCONCLUSIVE, reason, remedy)


class VerificationStep:
    """One planning step of a verification."""

    def __init__(self, view: StoreView, operation: BackupOperation, now: Instant, ids: IdGenerator) -> None:
        assert operation.verification is not None, "the operation must be a verification"
        self._view, self._operation, self._now, self._ids = view, operation, now, ids
        self._verification = operation.verification
        self._repository = view.backups.get_repository(operation.repository)
        self._task = view.task(self._verification.task_id)
        volumes = () if self._repository is None else self._repository.volumes
        self._copies: Copies = dict(zip(volumes, self._verification.copies, strict=False))
        self.wake_at: Instant | None = None
        """The time at which to plan again if nothing changes. Valid after `plan`."""

    def plan(self) -> Transaction:
        """Return the next transaction, which is empty if there is nothing to do now."""
        operation, result = self._operation, self._verification.result
        if result is not None:
            return () if operation.is_finished else self._finish(result)
        if result := get_result(self._view, operation):
            return self._decide(result)
        if reason := _find_node_obstacle(self._view, operation.node_id):
            return self._decide(_give_up(reason))
        if operation.phase is not OperationPhase.DOWNLOADED:
            return ()
        if self._repository is None:
            return self._decide(_give_up("the backup target was removed"))
        if tuple([copy.name for copy in self._verification.copies]) != operation.destinations:
            return self._decide(_give_up("the node did not report the restored files"))
        if shortage := self._verification.copies[0].shortage:
            node = format_node_name(self._view, operation.node_id)
            return self._decide(_give_up(f"node {node} cannot make the copy: {shortage}"))
        return self._follow_task(self._repository) if self._verification.task_id else self._begin()

    def _has_passed(self, time: float) -> bool:
        if time > self._now:
            self.wake_at = Instant(time)
        return time <= self._now

    def _list_consumers(self) -> list[Consumer]:
        return verdicts.list_consumers(self._view, list(self._copies))

    def _begin(self) -> Transaction:
        consumer = verdicts.choose_consumer(self._list_consumers(), self._copies)
        if failure := verdicts.inspect_copies(self._view, self._copies, consumer):
            return self._decide(failure)
        if consumer is None:
            return self._decide(VerificationResult(VerificationOutcome.RESTORED))
        if obstacle := self._find_member_obstacle(consumer.service.spec):
            return self._decide(obstacle)
        settings = verdicts.build_task_settings(consumer, self._copies, self._operation.id, self._verification.command)
        if reason := self._find_denial(build_sandbox_spec(consumer.service.spec, settings)):
            return self._decide(_give_up(reason, "ask an admin"))
        return self._start_task(consumer, settings)

    def _find_member_obstacle(self, spec: ServiceSpec) -> VerificationResult | None:
        """Return the result if the task would run a member's own command, which waits for the other members forever."""
        node = self._view.node(self._operation.node_id)
        if spec.members is not None and not spec.members.verify:
            remedy = "set `verify` in x-members, or --member-verify, to a command that serves one member's data"
            return _give_up(f"a member of service {spec.name} cannot start without the others", remedy)
        if spec.members is not None and node is not None and node.description.version < Feature.MEMBERS:
            return _give_up(
                f"node {node.description.hostname} runs an older version of swarm", "upgrade it, or use --node"
            )
        return None

    def _find_denial(self, spec: ServiceSpec) -> str:
        """Return why the task would exceed the rights of its author or, on a schedule, the quota of its stack's owners."""
        author = self._verification.author
        for stored in () if self._view.cluster is None else self._view.cluster.people:
            user = resolve_user(self._view, stored)
            is_author = author == USER_PREFIX + user.name
            if user.access is UserRole.ADMIN or not (is_author or (not author and owns_name(user, spec.name))):
                continue
            if not owns_name(user, spec.name):
                return f"service {spec.name} is in none of the stacks of {user.name}"
            if excess := [*describe_one_off_quota_excess(self._view, user, spec)]:
                return f"with a copy of {spec.name}, the stacks of {user.name} would use {'; '.join(excess)}"
        return ""

    def _start_task(
        self, consumer: Consumer, settings: VerificationTask, suspicion: VerificationResult | None = None
    ) -> Transaction:
        service, operation = consumer.service, self._operation
        text = f"verification of backup {operation.snapshot}"
        task = Task(
            TaskId(self._ids.new()),
            service.id,
            service.revision,
            consumer.slot,
            operation.node_id,
            created_at=self._now,
            reason=TaskReason(ReasonCode.JOB, f"started for the {text}"),
            one_off=OneOff(self._verification.author, text, is_detached=True, verification=settings),
        )
        started = evolve(
            self._verification, service=service.spec.name, slot=consumer.slot, task_id=task.id, suspicion=suspicion
        )
        return (*self._remove_task(), Create(task), Update(evolve(operation, verification=started)))

    def _follow_task(self, repository: BackupRepository) -> Transaction:
        task, name = self._task, self._verification.service
        consumer = next((it for it in self._list_consumers() if task and it.service.id == task.service_id), None)
        if consumer is None or task is None or task.desired is TaskState.REMOVE:
            return self._decide(_give_up(f"service {name} or its copy's task was removed"))
        status, report = task.status, task.status.start_report
        if report is None:
            return self._wait_for_report(task)
        if report.is_out_of_memory:
            return self._decide(_give_up(f"the task of service {name} ran out of memory", "use --node"))
        suspicion = self._verification.suspicion
        if report.has_started:
            node = self._view.node(task.node_id)
            has_waited = node is not None and node.description.version >= Feature.RECOVERY_WAITS
            return self._decide(
                suspicion or verdicts.judge_start(consumer, self._copies, report, has_waited=has_waited)
            )
        if consumer.service.spec.members is not None and status.exit_code == 0 and not report.has_started:
            return self._decide(suspicion or verdicts.judge_completion(has_check=bool(self._verification.command)))
        missing = verdicts.list_missing_dependencies(self._view, consumer, self._copies)
        if suspicion is not None:
            return self._decide(evolve(verdicts.judge_isolation(consumer, self._copies, missing), output=report.output))
        failure, earlier = verdicts.judge_failed_start(name, status.error, report), repository.verifications.started
        has_started_before = earlier is not None and (earlier.service, earlier.revision) == (name, task.revision)
        if has_started_before or not missing:
            return self._decide(failure)
        return self._start_task(consumer, VerificationTask(self._operation.id), failure)

    def _wait_for_report(self, task: Task) -> Transaction:
        """Return the transaction that gives up on a task that has no report yet, or nothing while it may still start."""
        status, subject = task.status, f"the task of service {self._verification.service}"
        is_placed = status.state > TaskState.PENDING
        detail = status.error or (task.reason.text if task.reason and not task.is_live else status.message)
        if status.state.is_terminal or not task.is_live:
            return self._decide(_give_up(f"{subject} could not run: {detail}"))
        if self._has_passed(task.created_at + (START_TIMEOUT_S if is_placed else PLACEMENT_TIMEOUT_S)):
            text = f"{subject} did not start in {format_span(self._now - task.created_at)}: {detail}"
            return self._decide(_give_up(text, "" if is_placed else "free some resources, or use --node"))
        # A task that was waiting before has another reason, and would end every verification.
        if is_placed and self._has_reservations(task):
            for other in self._view.pending_tasks():
                is_blocked = other.is_live and other.status.error and other.created_at > task.created_at
                if is_blocked and not other.is_verification and self._has_reservations(other):
                    return self._decide(_give_up(f"{subject} gave up its reserved resources for task {other.id}"))
        return ()

    def _has_reservations(self, task: Task) -> bool:
        spec = self._view.spec_of(task)
        return spec is not None and spec.task.resources.reservations != NO_RESOURCES

    def _decide(self, result: VerificationResult) -> Transaction:
        """Return the transaction that stores the verdict, and removes the task."""
        result = evolve(
            result,
            reason=result.reason and sanitize_error(result.reason),
            service=self._verification.service,
            revision=0 if self._task is None else self._task.revision,
            snapshot=self._operation.snapshot,
            at=result.at or self._now,
        )
        if result.outcome is VerificationOutcome.RESTORED and self._verification.command:
            reason = "the check command did not run, because no service can be started on the backup"
            result = evolve(result, outcome=VerificationOutcome.INCONCLUSIVE, reason=reason)
        if result.outcome.has_passed:
            limits = verdicts.list_limits(self._view, self._copies, self._list_consumers(), result)
            result = evolve(result, limits=(*result.limits, *limits))
        decided = evolve(self._verification, result=result, suspicion=None)
        changes = (*self._remove_task(), Update(evolve(self._operation, verification=decided)))
        if (repository := self._repository) is None:
            return changes
        return (*changes, Update(evolve(repository, verifications=add_to_history(repository.verifications, decided))))

    def _remove_task(self) -> Transaction:
        task = self._task
        if task is None or task.desired is TaskState.REMOVE:
            return ()
        return (Advance(task.id, TaskState.REMOVE, reason=_REMOVAL_REASON),)

    def _finish(self, result: VerificationResult) -> Transaction:
        # A task that is still being prepared would make the engine create the deleted volume again.
        is_awaited = self._task is not None and not find_node_problem(self._view, self._operation.node_id)
        if is_awaited and not self._has_passed(result.at + REMOVAL_TIMEOUT_S):
            return ()
        phase = OperationPhase.DONE if result.outcome.has_passed else OperationPhase.FAILED
        return (Update(evolve(self._operation, phase=phase, finished_at=self._now, error=result.reason)),)
