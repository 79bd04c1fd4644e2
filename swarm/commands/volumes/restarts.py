"""Waits until the services are ready again after a restore has replaced their volumes' data.

A restore usually follows an incident, so the service may have been crashing, or its last update may have failed. Neither
says anything about the restored data: only the tasks that end after the restore count as failures.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from swarm.commands.backups.restore import RestoreOptions, restore
from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, poll, stream, try_wait_for
from swarm.commands.services.waiting import format_service_progress, print_log_tail
from swarm.model.ids import Slot, TaskId
from swarm.model.objects import Service, Task
from swarm.model.reports.progress import ServiceProgress, compute_stable_period_s
from swarm.model.specs import Replicated
from swarm.model.states import TaskState
from swarm.plan.members.quorum import count_desired_members, count_majority
from swarm.wire.messages.control import ListServices, ListTasks, TaskView, WatchService
from swarm.wire.messages.volumes import ListVolumes


def restore_and_wait(context: Context, name: str, options: RestoreOptions, wait: WaitOptions, now: float) -> None:
    """Run `swarm volume restore`, and return once the services are ready again."""
    wait = wait.start_timer() if options.is_confirmed else wait  # the time at a prompt does not count
    if replaced := restore(context, name, options, wait, now):
        remedy = f"to return to the replaced data, run `swarm volume restore {name} --undo`"
        wait_for_consumers(context, replaced, wait.start_timer(), remedy, required_slots={Slot(1)})


def wait_for_consumers(
    context: Context, volumes: Collection[str], wait: WaitOptions, remedy: str, required_slots: Collection[Slot] = ()
) -> None:
    """Return once the services that mount these volumes are ready. Otherwise exit with an error that ends in `remedy`.

    Jobs, stopped services and services that wait for another volume are not expected to start. If some members of a
    service do not start, a majority suffices. It must include `required_slots`, which have the only copies of the data.
    """
    views = context.ask(ListVolumes())
    names = {service for view in views if view.volume.name in volumes for service in view.services}
    blocked = {it: view for view in views if view.problem and view.volume.name not in volumes for it in view.services}
    services = (
        [view.service for view in context.ask(ListServices()) if view.service.spec.name in names] if names else []
    )
    expected = [it for it in services if isinstance(it.spec.mode, Replicated) and it.spec.mode.replicas]
    earlier = {it.task.id for service in expected for it in context.ask(ListTasks(service.id)) if not it.task.is_live}
    for service in expected:
        if (other := blocked.get(service.spec.name)) is not None:
            output.warn([f"service {service.spec.name} cannot start yet: {other.problem}"])
        else:
            _wait_for_service(context, service, earlier, wait, remedy, required_slots)


def _wait_for_service(
    context: Context,
    service: Service,
    earlier: Collection[TaskId],
    wait: WaitOptions,
    remedy: str,
    required_slots: Collection[Slot],
) -> None:
    name = service.spec.name
    hint = f"the cluster keeps trying; see `swarm svc why {name}`; {remedy}"
    goal = Goal(f"the restart of {name}", f"run `swarm svc ps {name}` to see the progress")

    def describe(progress: ServiceProgress) -> Status:
        text = format_service_progress(name, progress, False)
        is_stalled = bool(progress.hopeless) and progress.failed_task not in earlier
        return Done(text) if progress.converged or progress.removed or progress.failed or is_stalled else Pending(text)

    def describe_tasks(views: Sequence[TaskView]) -> Status:
        tasks = _list_new_replicas(views, earlier)
        is_settled = all(task.is_ready for task in tasks) or any(map(_has_failed, tasks))
        return Done() if is_settled else Pending(f"{name}: waiting for its tasks")

    patience_s = wait.patience_s if wait.timeout_s is None else 0.0
    request = WatchService(service.id, compute_stable_period_s(service.spec, wait.timeout_s), patience_s)
    timeout_text = f"the data is in place, but service {name} is not ready"
    result = try_wait_for(stream(context, request), describe, wait, goal)
    # With a timeout, the wait does not end at a stall.
    last = result.state if result.error is None else None
    if service.spec.members is not None and last is not None and (last.hopeless or not result.is_done):
        views = context.ask(ListTasks(service.id))
        ready = {task.slot for task in _list_new_replicas(views, earlier) if task.is_ready}
        if count_majority(service) <= len(ready) < count_desired_members(service) and ready.issuperset(required_slots):
            problem = last.hopeless or f"not all are after {wait.timeout_s:g} s; see `swarm svc why {name}`"
            output.warn([f"a majority of the members of {name} is ready, but {problem}"])
            return
    progress = result.get_or_exit(timeout_text, hint)
    if progress.converged or progress.removed:
        return
    reason, failed_task = progress.hopeless or progress.text, progress.failed_task
    if progress.failed:
        # The report of a failed update stays as it is, whatever the tasks do.
        source = poll(context, lambda ask: ask(ListTasks(service.id)))
        views = try_wait_for(source, describe_tasks, wait, goal).get_or_exit(timeout_text, hint)
        tasks = _list_new_replicas(views, earlier)
        if tasks and all(task.is_ready for task in tasks):
            output.warn([f"service {name} is running again, but {progress.text}"])
            return
        if failed := next(filter(_has_failed, tasks), None):
            reason, failed_task = failed.status.error or failed.wait_text or reason, failed.id
    print_log_tail(context, failed_task)
    exit_with_error(f"the data is in place, but service {name} has not started: {reason}", ExitCode.FAILED, hint)


def _list_new_replicas(views: Sequence[TaskView], earlier: Collection[TaskId]) -> list[Task]:
    tasks = [view.task for view in views if view.task.id not in earlier and view.task.one_off is None]
    return [task for task in tasks if task.is_live or _has_failed(task)]


def _has_failed(task: Task) -> bool:
    """Return whether the task has ended by itself, or cannot start for a reason that waiting does not remove."""
    state = task.status.state
    is_unplaced = task.is_live and state <= TaskState.PENDING and bool(task.status.error)
    return is_unplaced or task.is_unreachable or state in (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)
