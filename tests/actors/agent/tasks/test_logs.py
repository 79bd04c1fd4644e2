"""Reading the logs of a node's tasks when some of them are unreadable."""

from __future__ import annotations

from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest
import trio.testing

from swarm.actors.agent.tasks.logs import DRAIN_TIMEOUT_S, LogReaders, send_logs
from swarm.executors.base import ExecutorError, LineEnd, LogLine, LogOptions, Stream, Workload
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.runtime import Actor, StreamTurn, SwarmError, handles, open_scope
from swarm.wire.messages.node import ReadLogs, TaskLogLine

NODE = NodeId("n")


class Outputs:
    """A fake executor. The logs of task `mute` are unreadable, and reading those of `odd` hits a bug."""

    kind = "theirs"

    def controller(self, workload: Workload) -> Any:
        return SimpleNamespace(logs=lambda options: self._logs(workload.task_id))

    async def _logs(self, id: TaskId) -> AsyncIterator[LogLine]:
        if id == "mute":
            raise ExecutorError("the logging driver does not support reading")
        if id == "odd":
            raise KeyError("a bug")
        if id == "chatty":
            yield LogLine(Stream.STDOUT, b"GET /\nerror: a\nGET /x\nerror: b", Instant(1.0))
            yield LogLine(Stream.STDOUT, b"GET /", Instant(2.0))
            yield LogLine(Stream.STDOUT, b"a long line, its err", Instant(3.0), LineEnd.PIECE)
            yield LogLine(Stream.STDOUT, b"or is between two pieces", Instant(3.0))
            return
        yield LogLine(Stream.STDOUT, b"hello", Instant(1.0))


class Reader(Actor):
    @handles(ReadLogs)
    def logs(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        spec = ServiceSpec("web", TaskSpec(ProcessSpec(("server",))))
        tasks: Any = {
            id: (Outputs(), Workload(id, ServiceId("s"), RevisionNumber(1), Slot(1), NODE, "host", spec))
            for id in request.task_ids
        }
        self.job(send_logs, turn.sink, tasks, request, NODE, LogReaders())


@pytest.mark.parametrize(
    ("task", "why"),
    [("mute", "does not support reading"), ("odd", "the executor theirs has a bug; see")],
)
async def test_read_error_is_raised_after_the_readable_logs(autojump_clock: Any, task: str, why: str) -> None:
    async with open_scope("node") as scope:
        ref = await scope.start("reader", Reader)
        found: list[bytes] = []
        with pytest.raises(SwarmError, match=why):
            async with ref.stream(ReadLogs((TaskId(task), TaskId("a")), LogOptions()), window=8) as inlet:
                async for line in inlet:
                    found.append(line.data)
        assert found == [b"hello"]


async def test_task_removal_waits_for_log_readers_up_to_a_timeout(autojump_clock: Any) -> None:
    """Regression test: `svc logs --follow` missed the output that a process wrote while `svc rm` was stopping it."""
    readers, id = LogReaders(), TaskId("t")
    await readers.wait_for_readers(id)

    async def read(seconds: float) -> None:
        with readers.track_reader(id):
            await trio.sleep(seconds)

    for lasts, waited in ((0.5, 0.5), (100.0, DRAIN_TIMEOUT_S)):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read, 0.1)
            nursery.start_soon(read, lasts)
            await trio.testing.wait_all_tasks_blocked()
            began = trio.current_time()
            await readers.wait_for_readers(id)
            assert trio.current_time() - began == pytest.approx(waited)
            nursery.cancel_scope.cancel()


async def test_node_sends_only_lines_that_match_the_text_filter(autojump_clock: Any) -> None:
    async with open_scope("node") as scope:
        ref = await scope.start("reader", Reader)
        async with ref.stream(ReadLogs((TaskId("chatty"),), LogOptions(text="error")), window=8) as inlet:
            found = [line.data async for line in inlet]
        assert found == [b"error: a\nerror: b", b"a long line, its err", b"or is between two pieces"]
