"""Follows the services that a release has changed, and decides when each has succeeded or failed. Pure.

The verdicts are those of a command that waits for a service: it must converge and stay up for its monitor period, and it
fails if its update is paused or rolled back, or if it stalls for longer than a grace period. The monitors are not
stored. A new leader starts with new ones, which at most restarts a grace period.
"""

from __future__ import annotations

from attrs import define, evolve, field

from swarm.model.ids import Instant, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Service
from swarm.model.reports.progress import ServiceProgress, compute_stable_period_s
from swarm.model.specs import UpdateConfig
from swarm.model.stacks import BACKUP_STEP_KIND, Release, ReleasePhase, ReleaseStep, Stack, StepStage, StepVerb
from swarm.model.states import FailureAction
from swarm.model.store.view import StoreView
from swarm.plan.progress.filters import StableConvergenceFilter, StallGracePeriod
from swarm.plan.progress.progress import compute_service_progress, format_rollback_warnings, was_rolled_back_since
from swarm.plan.services.revise import describe_ended_outage
from swarm.plan.slices import Slices
from swarm.plan.stacks.steps import list_ready_steps, only_creates_services

STALL_GRACE_S = 30.0
"""Seconds for which a service may stall before its release fails, unless the release has a longer timeout."""
SLICES_PER_POLL_MAX = 10
"""The number of slices of progress computation after which a poll is cut short, to keep the turn short."""
PAUSE_PER_SLICE_S = 0.03
"""The pause before a service is examined again, for each slice beyond the first that its last examination took. A service
with 100,000 tasks must not keep the leader busy.
"""
STABLE_RECHECK_S = 0.25
STALL_RECHECK_S = 1.0
IDLE_RECHECK_S = 10.0
"""Seconds between examinations of a service that has no events. Whether it has stalled also depends on other services."""


@define
class StepFailure:
    """The reason why a release fails."""

    text: str
    service: str = ""
    task: TaskId = TaskId("")
    wants_rollback: bool = False
    """Whether the failed service has `failure_action: rollback`."""


class _ServiceMonitor:
    """The cached progress of one service."""

    def __init__(self, service: Service, timeout_s: float, wanted_revision: int, *, is_unchanged: bool) -> None:
        self.id = service.id
        self.wanted_revision = wanted_revision
        self._is_unchanged = is_unchanged
        self.progress: ServiceProgress | None = None
        self.is_outdated = True
        """Whether the service has changed since its last examination began."""
        self.is_advancing = False
        """Whether the last examination found the service on its way to converging."""
        self.recheck_at: Instant | None = None
        self._stability = StableConvergenceFilter(compute_stable_period_s(service.spec, timeout_s or None))
        self._stall = StallGracePeriod(max(STALL_GRACE_S, timeout_s), is_strict=bool(timeout_s))
        self._work: Slices[ServiceProgress] | None = None
        self._slices = 0
        self._paused_until = 0.0

    @property
    def is_current(self) -> bool:
        return self._work is None and not self.is_outdated

    def is_due(self, now: Instant) -> bool:
        """Return True if the service should be examined now."""
        # The upper bound ends a pause if the clock was set back.
        if self._work is None and now < self._paused_until <= now + self._slices * PAUSE_PER_SLICE_S:
            self.recheck_at = Instant(self._paused_until) if self.is_outdated else self.recheck_at
            return False
        is_waiting = self.recheck_at is not None and not now < self.recheck_at <= now + IDLE_RECHECK_S
        return not self.is_current or is_waiting

    def examine(self, view: StoreView, now: Instant) -> bool:
        """Do one slice of an examination. Return True if it has finished."""
        if self._work is None:
            self._work = compute_service_progress(
                view, self.id, now, self.wanted_revision, accepts_majority=self._is_unchanged
            )
            self._slices, self.is_outdated = 0, False
        try:
            next(self._work)
        except StopIteration as end:
            raw: ServiceProgress = end.value
        else:
            self._slices += 1
            return False
        steady_s = max(0.0, now - raw.began_at) if raw.began_at else 0.0
        self.progress = self._stability.evaluate(self._stall.evaluate(raw, now), now, steady_s)
        self.is_advancing = not (self.progress.converged or raw.failed or raw.hopeless)
        self._work, self._paused_until = None, now + self._slices * PAUSE_PER_SLICE_S
        delay_s = STABLE_RECHECK_S if raw.converged else STALL_RECHECK_S if raw.hopeless else IDLE_RECHECK_S
        self.recheck_at = None if self.progress.converged else Instant(max(now + delay_s, self._paused_until))
        return True


@define
class ReleaseStatus:
    """The state of a release's steps at one point in time."""

    finished: set[int] = field(factory=set)
    ready: list[int] = field(factory=list)
    """The steps that may be applied now."""
    is_busy: bool = False
    """Whether an applied step may still finish."""
    failure: StepFailure | None = None
    is_failing: bool = False
    """Whether a step has failed, and its service is still being rolled back to end an outage. That delays the report."""
    tolerated: StepFailure | None = None
    """A failure that holds back no other step. It fails the release once all other steps have finished."""
    progress: dict[str, ServiceProgress] = field(factory=dict)
    recheck_at: Instant | None = None


class ReleaseMonitor:
    """The monitors for the current steps of one release."""

    def __init__(self) -> None:
        self._monitors: dict[ServiceId, _ServiceMonitor] = {}
        self._advanced_at: Instant | None = None
        """The time of the last poll that found a service on its way to converging."""

    def mark_changed(self, service_id: ServiceId | None = None) -> bool:
        """Note that a service or one of its tasks has changed. None means all. Return True if the release is affected."""
        monitors = self._monitors.values() if service_id is None else filter(None, [self._monitors.get(service_id)])
        is_affected = False
        for monitor in monitors:
            monitor.is_outdated = is_affected = True
        return is_affected

    def poll(self, view: StoreView, stack: Stack, release: Release, now: Instant) -> ReleaseStatus | None:
        """Return the status of the release, or None if the poll was cut short and must be repeated."""
        steps, status = release.steps, ReleaseStatus()
        applied = {*stack.applied, *(index for index, step in enumerate(steps) if step.verb is StepVerb.WAIT)}
        slices_left = SLICES_PER_POLL_MAX
        watched: list[tuple[int, Service, _ServiceMonitor]] = []
        for index in sorted(applied):
            step = steps[index]
            service = view.get_service_by_name(step.name) if _is_monitored(step) else None
            if service is None:
                status.finished.add(index)
                if _is_monitored(step) and step.is_listed:
                    status.failure = StepFailure(f"{step.name} was removed in the meantime", step.name)
                continue
            if service.id not in self._monitors:
                wanted_revision = _find_wanted_revision(view, release, step, service)
                self._monitors[service.id] = _ServiceMonitor(
                    service, release.timeout_s, wanted_revision, is_unchanged=step.verb is StepVerb.WAIT
                )
            monitor = self._monitors[service.id]
            watched.append((index, service, monitor))
            is_examined = not monitor.is_due(now)
            while not is_examined:
                if not slices_left:
                    return None
                slices_left -= 1
                is_examined = monitor.examine(view, now)
        if any(monitor.is_advancing for _, _, monitor in watched):
            self._advanced_at = now
        has_recent_progress = self._advanced_at is not None and 0 <= now - self._advanced_at < STALL_GRACE_S
        for index, service, monitor in watched:
            _judge_step(view, status, release, index, service, monitor, has_recent_progress)
        status.recheck_at = min(filter(None, [monitor.recheck_at for _, _, monitor in watched]), default=None)
        if status.is_failing:
            return status
        status.ready = list_ready_steps(steps, applied, status.finished)
        if only_creates_services(steps):
            # Steps need not wait for new services to become healthy, unless they could stop or delete backups.
            early = list_ready_steps(steps, applied, applied)
            status.ready = [index for index in early if index in status.ready or not _may_lose_backups(steps[index])]
        if status.tolerated is not None and release.is_restoring:
            # The tasks that the failed rollback has left running may still need the services that would be removed last.
            status.ready = [index for index in status.ready if not _is_final_removal(steps[index])]
        return status


def _find_wanted_revision(view: StoreView, release: Release, step: ReleaseStep, service: Service) -> int:
    """Return the `wanted_revision` with which to judge a step. See `was_rolled_back_since`.

    This is the service's current revision if the step accepts that revision even when an automatic rollback has created
    it. Otherwise it is 0, so that any automatic rollback fails the step.
    """
    if release.phase is ReleasePhase.ROLLBACK:
        # The service may have undone the failed release by itself, before the step was applied.
        replaced = view.revision(service.id, RevisionNumber(service.revision - 1))
        is_wanted = replaced is not None and replaced.created_at <= release.phase_at
    else:
        current = view.revision(service.id, service.revision)
        is_wanted = step.verb is StepVerb.WAIT and current is not None and current.created_at <= release.created_at
    return service.revision if is_wanted else 0


def _may_lose_backups(step: ReleaseStep) -> bool:
    return step.kind == BACKUP_STEP_KIND and step.verb is not StepVerb.CREATE


def _is_final_removal(step: ReleaseStep) -> bool:
    return step.verb is StepVerb.REMOVE and step.stage is StepStage.CLEANUP


def _is_monitored(step: ReleaseStep) -> bool:
    return step.kind == "service" and step.verb is not StepVerb.REMOVE


def _was_stopped_while_routes_moved(view: StoreView, release: Release, service: Service) -> bool:
    """Return True if another service still serves the routes of a service without tasks that an operator has changed."""
    revision = view.revision(service.id, service.revision)
    return any(service.route_ranks.values()) and revision is not None and revision.release != release.number


def _judge_step(
    view: StoreView,
    status: ReleaseStatus,
    release: Release,
    index: int,
    service: Service,
    monitor: _ServiceMonitor,
    has_recent_progress: bool,
) -> None:
    """Add the verdict on one applied step to `status`. `has_recent_progress` is True if any service of the release has
    advanced within the stall grace period.
    """
    step = release.steps[index]
    progress, name = monitor.progress, service.spec.name
    if progress is not None:
        status.progress[name] = progress
    if progress is None or not monitor.is_current:
        status.is_busy = True
        return
    has_rolled_back = was_rolled_back_since(service, monitor.wanted_revision)
    action = (service.spec.update or UpdateConfig()).failure_action
    outage = describe_ended_outage(view, service) if has_rolled_back else ""
    wants_rollback = not outage and (has_rolled_back or action is FailureAction.ROLLBACK)
    failure = StepFailure("", name, progress.failed_task, wants_rollback)
    if outage and not (progress.failed or progress.hopeless):
        status.is_busy = status.is_failing = True
    elif has_rolled_back and not outage:
        reason = progress.last_error and f"; the last task {progress.last_error}"
        failure.text = (
            f"{name} failed: the update failed and was rolled back{reason}{format_rollback_warnings(view, service)}"
        )
    elif progress.converged and not progress.desired and _was_stopped_while_routes_moved(view, release, service):
        failure.text = f"{name} was scaled to 0 before it had taken its routes over"
    elif progress.converged:
        status.finished.add(index)
    elif progress.failed:
        reason = "" if progress.last_error in progress.text else f"; the last task {progress.last_error}"
        failure.text = f"{name} failed: {progress.text}{reason}"
    elif progress.hopeless and has_recent_progress and step.verb is StepVerb.CREATE and not progress.is_refused:
        # Many files omit `depends_on`, and let a new service crash until its database has started.
        status.is_busy = True
    elif progress.hopeless:
        failure.text = f"{name} has not converged: {progress.hopeless}"
    else:
        status.is_busy = True
    # The services that wait for a job could not start anyway, so `continue` does not apply to jobs.
    may_continue = action is FailureAction.CONTINUE and not has_rolled_back and not progress.mode.endswith("-job")
    # A rollback restores as much as it can. One service that stays broken must not keep others on the failed version.
    if failure.text and (may_continue or release.is_restoring):
        status.finished.add(index)
        status.tolerated = status.tolerated or evolve(failure, wants_rollback=False)
    elif failure.text:
        status.failure = status.failure or failure
