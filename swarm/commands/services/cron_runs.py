"""Implements `swarm svc run` and `swarm svc runs`, which start a job run and list recent runs."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, bind_ask, stream, wait_for
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.ids import TaskId
from swarm.model.objects import Service
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.plan.cluster_events import EventSubject
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import GetService, ListNodes, ListTasks
from swarm.wire.messages.cron_runs import StartJobRun
from swarm.wire.messages.events import FollowEvents


def start_run(context: Context, name_or_id: str, wait: WaitOptions) -> None:
    """Start a job run, and wait for its result."""
    started = context.ask(StartJobRun(name_or_id))
    number, name = started.number, started.service.spec.name
    context.show(
        {"service": name, "run": number}, [str(number)], lambda: output.print_lines([f"run {number} of {name}"])
    )
    output.flush_stdout()
    if not wait.detach:
        wait_for_run_result(context, started.service, number, wait)


def wait_for_run_result(context: Context, job: Service, number: int, wait: WaitOptions) -> None:
    """Wait until a job run has finished. Exit with an error unless it has completed."""
    name = job.spec.name
    # A script that took an outage for a failure might run the job a second time.
    goal = Goal(f"run {number} of {name}", f"use `swarm svc runs {name}` to see the result", retries_forever=True)

    def describe(run: JobRun) -> Status:
        return Pending(f"{goal.subject} is {run.state}") if run.is_open else Done()

    run = wait_for(partial(_watch_run, context, job, number), describe, wait, goal)
    if run.state is not RunState.COMPLETED:
        outcome = run.note or str(run.state)
        exit_with_error(
            f"run {number} of {name} {outcome}",
            ExitCode.FAILED,
            f"run `swarm svc logs {name} --run {number}` to see the output",
        )
    if not wait.quiet:
        output.note(f"run {number} of {name} completed")


def _watch_run(
    context: Context, job: Service, number: int, wait: WaitOptions, idle: Callable[[], None]
) -> Iterator[JobRun]:
    """Yield a run's state when the event stream opens, and after every event for the job."""
    # Waiting for the output of other services' failed tasks would only delay the job's events.
    events = stream(context, FollowEvents(after_index=job.version, with_output=False))
    ask = bind_ask(context, wait)
    for index, seen in enumerate(events(wait, idle)):
        if index == 0 or any(event.subject == EventSubject.JOB and event.id == job.id for event in seen.events):
            yield from (run for run in ask(GetService(job.id)).service.runs if run.number == number)
        idle()
    raise SwarmError(ErrorCode.UNAVAILABLE, "the event stream ended")


def list_runs(context: Context, name_or_id: str) -> None:
    """List the recent runs of a job, newest first."""
    service = context.ask(GetService(name_or_id)).service
    if not isinstance(service.spec.mode, ReplicatedJob | GlobalJob):
        name = service.spec.name
        exit_with_error(
            f"service {name} is not a job: it runs continuously",
            hint=f"run `swarm svc ps {name}` to list the service's tasks",
        )
    runs = service.runs[::-1]
    context.show(runs, [str(run.number) for run in runs if run.number], lambda: _print_runs(context, runs))


def _print_runs(context: Context, runs: tuple[JobRun, ...]) -> None:
    names: dict[str, str] = {view.node.id: view.node.description.hostname for view in context.ask(ListNodes())}
    header = ("RUN", "STATE", "DUE", "STARTED", "ENDED", "EXIT CODE", "BY", "NOTE")
    rows = [
        (
            str(run.number or "-"),
            str(run.state),
            output.format_time(run.due_at),
            output.format_time(run.started_at),
            output.format_time(run.ended_at),
            "" if run.exit_code is None else str(run.exit_code),
            names.get(run.by, run.by),
            _format_run_note(run, names),
        )
        for run in runs
    ]
    output.print_table(header, rows)


def _format_run_note(run: JobRun, node_names: Mapping[str, str]) -> str:
    if run.is_open and run.missed_nodes:
        return "waiting for node " + ", ".join([node_names.get(id, id) for id in run.missed_nodes])
    return f"{run.note} ({run.times} times)" if run.times > 1 else run.note


class RunFilter:
    """Selects the output of one job run. Older leaders send the logs of all runs, so the client must filter them too."""

    def __init__(self, context: Context, name_or_id: str, run_number: int) -> None:
        self._context = context
        self._number = run_number
        self._job = context.ask(GetService(name_or_id)).service
        self._run = next((run for run in self._job.runs if run.number and run.number == run_number), None)
        self._iterations = self._fetch_task_iterations()
        self._has_output = False
        is_open = self._run is not None and self._run.is_open
        self.is_forgotten = not is_open and run_number - 1 not in self._iterations.values()
        """Whether the run is not open and has no tasks in the store. Any remaining output is in the nodes' kept logs."""
        if run_number < 1:
            self.require_output()

    def admit(self, task_id: TaskId) -> bool:
        """Return whether a task that has output belongs to the run."""
        if task_id not in self._iterations:  # the task was created after the last lookup, or has been deleted
            self._iterations.update(self._fetch_task_iterations())
        # Accept a task that is not in the store: a leader that sends its output has already filtered by run.
        is_in_run = self._iterations.setdefault(task_id, self._number - 1) == self._number - 1
        self._has_output |= is_in_run
        return is_in_run

    def require_output(self) -> None:
        """Exit with an error if the run has neither tasks nor output."""
        if self._has_output or not self.is_forgotten:
            return
        name, run = self._job.spec.name, self._run
        hint = f"use `swarm svc runs {name}` to list the recent runs"
        if run is not None and run.state is RunState.FAILED:
            command = (
                f"swarm events --since {int(run.started_at)} --until 0s --filter service={name} --filter action=fail"
            )
            hint = f"run `{command}` to see why its tasks failed"
        elif run is not None:
            hint = "the run printed nothing, or its output is no longer kept"
        exit_with_error(f"no tasks or output remain from run {self._number} of {name}", hint=hint)

    def _fetch_task_iterations(self) -> dict[TaskId, int | None]:
        tasks = self._context.ask(ListTasks(service=self._job.id, all=True))
        return {view.task.id: view.task.job_iteration for view in tasks}
