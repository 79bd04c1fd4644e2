"""The part of the actor `agent` that lets others into this node's tasks: programs of the actor `exec`, and readers of logs."""

from __future__ import annotations

from attrs import evolve, frozen

from swarm.actors.agent.config import AgentConfig
from swarm.actors.agent.reporter import GetStatuses
from swarm.actors.agent.tasks.logs import Readers, send_logs
from swarm.actors.agent.tasks.tasks import AgentTasks
from swarm.executors.base import ExecutorError
from swarm.executors.exec import RunsPrograms
from swarm.executors.leased import LeasedController
from swarm.model.ids import TaskId
from swarm.model.objects import Task
from swarm.runtime import Actor, ErrorCode, Ref, Request, StreamTurn, SwarmError, Turn, on
from swarm.wire.messages.node import ReadLogs, TaskLogLine

ASK_S = 10.0


@frozen
class GetEntrance(Request[RunsPrograms]):
    """Get the controller of a task of this node. PRECONDITION when nothing can run inside."""

    task_id: TaskId


@frozen
class ListTasksHere(Request[tuple[tuple[str, Task], ...]]):
    """Get all tasks of this node with their services' names, also without a manager."""


class EnteredAgent(Actor):
    """Answers these two, and `ReadLogs`."""

    _config: AgentConfig
    _tasks: AgentTasks
    _reporter: Ref | None
    _readers: Readers

    @on(ListTasksHere)
    def list_tasks_here(self, request: ListTasksHere, turn: Turn[tuple[tuple[str, Task], ...]]) -> None:
        """The tasks with their newest states."""
        self.answer_in_job(turn, self._tasks_here)

    async def _tasks_here(self) -> tuple[tuple[str, Task], ...]:
        if self._reporter is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "this node is starting")
        statuses = await self._reporter.ask(GetStatuses(), timeout_s=ASK_S)
        found = [known.stored for known in self._tasks.known.values()]
        return tuple(
            (one.spec.name, evolve(one.task, status=statuses.get(one.task.id, one.task.status))) for one in found
        )

    @on(GetEntrance)
    def get_entrance(self, request: GetEntrance, turn: Turn[RunsPrograms]) -> RunsPrograms:
        """The task's controller, if it takes programs in."""
        known = self._tasks.known.get(request.task_id)
        if known is None:
            raise SwarmError(ErrorCode.PRECONDITION, f"task {request.task_id} is not on this node any more")
        kind = known.stored.spec.task.runtime_kind
        executor = self._config.executors.get(kind)
        try:
            controller: object = (
                None if executor is None else executor.controller(self._tasks.workload_of(known.stored))
            )
        except ExecutorError as error:
            raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None
        if isinstance(controller, LeasedController):
            controller = controller.inner  # a program needs no lease: it ends with the task
        if not isinstance(controller, RunsPrograms):
            raise SwarmError(ErrorCode.PRECONDITION, f"nothing can run inside of tasks of the executor {kind}")
        return controller

    @on(ReadLogs)
    def read_logs(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        """Stream the merged output of these tasks until it has ended or the reader leaves."""
        tasks = {}
        for id in request.task_ids:
            known = self._tasks.known.get(id)
            if known is None:
                continue
            executor = self._config.executors.get(known.stored.spec.task.runtime_kind)
            if executor is not None:
                tasks[id] = (executor, self._tasks.workload_of(known.stored))
        job = self.job(send_logs, turn.sink, tasks, request.options, self._config.node_id, self._readers, name="logs")
        turn.sink.on_close(job.cancel)
