"""`swarm svc run` and `swarm svc runs`: starts a run of a job, and lists the last ones."""

from __future__ import annotations

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, fail, stop
from swarm.commands.common.progress import Wait, interrupted
from swarm.model.cron.runs import Run, RunState
from swarm.model.ids import TaskId
from swarm.model.objects import Service
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.plan.cluster_events import Subject
from swarm.ports.clock import pause
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.log_lines import AGAIN
from swarm.wire.messages.control import GetService, ListNodes, ListTasks
from swarm.wire.messages.cron_runs import StartRun
from swarm.wire.messages.events import FollowEvents

PAUSE_S = 0.5
"""Seconds before the events are asked for again after a change of leader."""


def run(context: Context, who: str, wait: Wait) -> None:
    """Start a run of a job, and wait for its verdict."""
    started = context.ask(StartRun(who))
    number, name = started.number, started.service.spec.name
    context.show(
        {"service": name, "run": number}, [str(number)], lambda: output.print_lines([f"run {number} of {name}"])
    )
    output.deliver()
    if wait.detach:
        return
    found = _ended(context, started.service, number, wait.begun())
    if found.state is not RunState.COMPLETED:
        why = found.note or str(found.state)
        stop(f"run {number} of {name} {why}", ExitCode.FAILED, f"swarm svc logs {name} --run {number} shows its output")
    if not wait.quiet:
        output.note(f"run {number} of {name} completed")


def _ended(context: Context, service: Service, number: int, wait: Wait) -> Run:
    """The run once it is over. Each event of the job is a reason to check, and so is each new stream of them."""
    name = service.spec.name
    while True:
        has_news = True
        try:
            for seen in context.stream(FollowEvents(after_index=service.version), timeout_s=wait.left_s()):
                has_news |= any(event.subject == Subject.JOB and event.id == service.id for event in seen.events)
                if has_news and (found := _over(context, service, number)) is not None:
                    return found
                has_news = False
        except SwarmError as error:
            if error.code is ErrorCode.TIMEOUT and wait.left_s() == 0.0:
                text = f"run {number} of {name} is not over after {wait.timeout_s:g} s"
                stop(text, ExitCode.NOT_CONVERGED, f"it goes on; swarm svc runs {name} shows its end")
            if error.code not in AGAIN:
                fail(error)
            pause(PAUSE_S)
        except KeyboardInterrupt:
            interrupted(f"run {number} of {name} goes on", f"swarm svc runs {name} shows its end")


def _over(context: Context, service: Service, number: int) -> Run | None:
    runs = context.ask(GetService(service.id)).service.runs
    return next((run for run in runs if run.number == number and not run.is_open), None)


def runs(context: Context, who: str) -> None:
    """List the last runs of a job, the newest first."""
    service = context.ask(GetService(who)).service
    if not isinstance(service.spec.mode, ReplicatedJob | GlobalJob):
        name = service.spec.name
        stop(f"service {name} is no job: it runs all the time", hint=f"swarm svc ps {name} lists its tasks")
    found = service.runs[::-1]
    context.show(found, [str(run.number) for run in found if run.number], lambda: _print(context, found))


def _print(context: Context, found: tuple[Run, ...]) -> None:
    names: dict[str, str] = {view.node.id: view.node.description.hostname for view in context.ask(ListNodes())}
    header = ("RUN", "STATE", "DUE", "STARTED", "ENDED", "EXIT CODE", "BY", "NOTE")
    rows = [
        (
            str(run.number or "-"),
            str(run.state),
            output.time(run.due_at),
            output.time(run.started_at),
            output.time(run.ended_at),
            "" if run.exit_code is None else str(run.exit_code),
            names.get(run.by, run.by),
            f"{run.note} ({run.times} times)" if run.times > 1 else run.note,
        )
        for run in found
    ]
    output.print_table(header, rows)


def tasks_of_run(context: Context, who: str, number: int) -> tuple[TaskId, ...]:
    """The tasks of a run, for its logs. Ends the command if none is left."""
    views = context.ask(ListTasks(service=who, all=True))
    found = tuple([view.task.id for view in views if view.task.job_iteration == number - 1])
    return found or stop(f"nothing is left of run {number} of {who}", hint=f"swarm svc runs {who} lists the last ones")
