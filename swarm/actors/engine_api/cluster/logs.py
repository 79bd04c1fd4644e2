"""Streams service and task logs in the format that Docker clients expect.

Each line is one frame: a byte for the stream, three zero bytes, a four-byte length, and the line. Logs of tasks with a
TTY are not framed. In follow mode, the stream survives a leader change.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator

import trio
from attrs import evolve

from swarm.actors.engine_api.cluster.answers import is_flag_set, parse_time_parameter
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.cluster.reads import ClusterHandlers, LoggedTasks
from swarm.classes import frozen
from swarm.docker_api.times import format_api_timestamp
from swarm.executors.base import LineEnd, Stream
from swarm.http.routes import Route
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.text.quote import truncate_input
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.log_lines import RETRYABLE_ERROR_CODES, LineAssembler, ShownLogLines
from swarm.wire.messages.control import FollowLogs, LogItem

MULTIPLEXED_CONTENT_TYPE = "application/vnd.docker.multiplexed-stream"
RAW_CONTENT_TYPE = "application/vnd.docker.raw-stream"
MULTIPLEXED_TYPE_MIN_VERSION = (1, 42)
"""The first API version that uses different content types for multiplexed and raw streams."""
RESUME_ATTEMPTS_MAX = 30
RESUME_DELAY_S = 0.5
_STREAM_TYPE_BYTES = {Stream.STDOUT: b"\x01", Stream.STDERR: b"\x02"}


@frozen
class _LogOutputFormat:
    """The output format that the client requested."""

    streams: tuple[Stream, ...]
    timestamps: bool
    details: bool
    framed: bool
    service_id: str
    about: Task | None
    """The task to which notices about the log stream are attributed, since clients expect every line to belong to a task."""


class LogHandlers(ClusterHandlers):
    def __init__(self, cluster: ClusterClient, logged: LoggedTasks) -> None:
        super().__init__(cluster)
        self._logged = logged

    def routes(self) -> Iterable[Route]:
        yield Route("GET", "/services/{id}/logs", self.get_service_logs)
        yield Route("GET", "/tasks/{id}/logs", self.get_task_logs)

    async def get_service_logs(self, request: HttpRequest) -> HandlerResult:
        """Stream the logs of a service's tasks in timestamp order."""
        directory = await self._load_index()
        service = directory.find_service(request.parameters["id"])
        tasks = directory.view.tasks_of_service(service.id)
        return self._build_response(
            request, service.id, service.spec, next((task for task in tasks if task.node_id), None)
        )

    async def get_task_logs(self, request: HttpRequest) -> HandlerResult:
        directory = await self._load_index()
        task = directory.find_task(request.parameters["id"])
        return self._build_response(request, task.id, directory.view.spec_of(task), task)

    def _build_response(
        self, request: HttpRequest, object_id: str, spec: ServiceSpec | None, task: Task | None
    ) -> HandlerResult:
        streams = tuple([stream for stream in Stream if is_flag_set(request, stream.value)])
        if not streams:
            return HttpRejection(400, "Bad parameters: you must choose at least one stream")
        runtime = None if spec is None else spec.task.runtime
        has_terminal = isinstance(runtime, ContainerSpec) and runtime.tty
        form = _LogOutputFormat(
            streams,
            is_flag_set(request, "timestamps"),
            is_flag_set(request, "details"),
            not has_terminal,
            object_id if task is None else task.service_id,
            task,
        )
        log_request = FollowLogs(
            object_id,
            is_flag_set(request, "follow"),
            _parse_tail(request),
            parse_time_parameter(request, "since"),
            joined=True,
            streams=streams,
        )
        is_named = not has_terminal and (request.version is None or request.version >= MULTIPLEXED_TYPE_MIN_VERSION)
        headers = (("Content-Type", MULTIPLEXED_CONTENT_TYPE if is_named else RAW_CONTENT_TYPE),)
        return Response(200, headers, self._generate_lines(log_request, form))

    async def _generate_lines(
        self, log_request: FollowLogs, log_format: _LogOutputFormat
    ) -> AsyncGenerator[bytes, None]:
        sent_lines, attempts = ShownLogLines(has_tail=log_request.tail is not None), 0
        while True:
            pieces = LineAssembler()
            try:
                async with self._cluster.stream(log_request) as items:
                    async for item in items:
                        attempts = 0
                        if (line := item.line) is not None:
                            self._logged.add(line.task_id, log_format.service_id, line.node_id, item.task_name)
                        for assembled in pieces.assemble(item):
                            yield _encode_item(assembled, sent_lines, log_request, log_format)
                for rest in pieces.flush_partial_lines(*pieces.held):
                    yield _encode_item(rest, sent_lines, log_request, log_format)
                return
            except SwarmError as error:
                if not log_request.follow or error.code not in RETRYABLE_ERROR_CODES or attempts == RESUME_ATTEMPTS_MAX:
                    yield _encode_notice(error.text, log_format)
                    return
            attempts += 1
            await trio.sleep(RESUME_DELAY_S)
            # Resume where the stream broke off. `sent_lines` drops the lines that are delivered again.
            if sent_lines.lines:
                log_request = evolve(log_request, since=sent_lines.prepare_resume(), tail=None)


def _parse_tail(request: HttpRequest) -> int | None:
    text = request.get_query_value("tail", "all")
    if text in ("", "all") or text.startswith("-"):
        return None
    if not text.isdecimal() or len(text) > 18:
        raise SwarmError(
            ErrorCode.INVALID, f"invalid value for tail: {truncate_input(text)} is neither a number nor 'all'"
        )
    return int(text)


def _encode_item(
    item: LogItem, sent_lines: ShownLogLines, log_request: FollowLogs, log_format: _LogOutputFormat
) -> bytes:
    """Encode the lines of a log item that have not been sent to the client yet."""
    if item.line is None:
        return _encode_notice(item.note, log_format)
    line = sent_lines.filter_unseen_lines(item.line) if log_request.follow else item.line
    if line is None or line.stream not in log_format.streams:
        return b""
    texts = [text + b"\n" for text in line.data.split(b"\n")]
    if line.ending is not LineEnd.NEWLINE:
        texts[-1] = texts[-1][:-1]
    return b"".join(
        _frame_lines(texts, line.stream, _format_prefix(log_format, line.at, line.node_id, line.task_id), log_format)
    )


def _encode_notice(text: str, log_format: _LogOutputFormat) -> bytes:
    """Encode a notice about the log stream as a stderr line. Omit it if there is no task to attribute it to."""
    about = log_format.about
    if about is None or not text or Stream.STDERR not in log_format.streams:
        return b""
    prefix = _format_prefix(log_format, about.status.at, about.node_id, about.id)
    return b"".join(_frame_lines([f"note: {text}\n".encode()], Stream.STDERR, prefix, log_format))


def _format_prefix(log_format: _LogOutputFormat, timestamp: Instant, node: NodeId, task: TaskId) -> bytes:
    """Return the `TIME DETAILS` prefix of a line, including each part only if the client requested it."""
    names = {"node": node, "service": log_format.service_id, "task": task}
    details = ",".join(f"com.docker.swarm.{name}.id={id}" for name, id in names.items())
    return (f"{format_api_timestamp(timestamp)} " * log_format.timestamps + f"{details} " * log_format.details).encode()


def _frame_lines(
    texts: Iterable[bytes], stream: Stream, prefix: bytes, log_format: _LogOutputFormat
) -> Iterator[bytes]:
    for text in texts:
        if log_format.framed:
            yield _STREAM_TYPE_BYTES[stream] + bytes(3) + (len(prefix) + len(text)).to_bytes(4, "big")
        yield prefix + text
