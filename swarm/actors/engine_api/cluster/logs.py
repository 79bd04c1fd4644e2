"""The output of services and tasks, in the form in which Docker's clients read it.

Each line is one frame: a byte for the stream, three zero bytes, the length in four bytes, and the line. Tasks with a
terminal have no frames. A client that follows the output keeps it when the leader changes.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator

import trio
from attrs import evolve, frozen

from swarm.actors.engine_api.cluster.answers import is_on, read_time
from swarm.actors.engine_api.cluster.reads import Handlers
from swarm.docker_api.times import time_text
from swarm.executors.base import LineEnd, Stream
from swarm.http.routes import Route
from swarm.http.values import Answer, HttpRequest, Refusal, Response
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.text.quote import brief
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.log_lines import AGAIN, Pieces, ShownLines
from swarm.wire.messages.control import FollowLogs, LogItem

MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
RAW = "application/vnd.docker.raw-stream"
NAMED_FROM = (1, 42)
"""The first version of the API that distinguishes both kinds of streams by their content type."""
ATTEMPTS_MAX = 30
ATTEMPT_PAUSE_S = 0.5
_STREAMS = {Stream.STDOUT: b"\x01", Stream.STDERR: b"\x02"}


@frozen
class _Form:
    """How the client wants to receive lines."""

    streams: tuple[Stream, ...]
    timestamps: bool
    details: bool
    framed: bool
    service_id: str
    about: Task | None
    """The task that notes are attributed to, since clients expect one for each line."""


class Logs(Handlers):
    def routes(self) -> Iterable[Route]:
        yield Route("GET", "/services/{id}/logs", self.of_service)
        yield Route("GET", "/tasks/{id}/logs", self.of_task)

    async def of_service(self, request: HttpRequest) -> Answer:
        """The output of a service's tasks, in order of time."""
        directory = await self._directory()
        service = directory.service(request.parameters["id"])
        tasks = directory.view.tasks_of_service(service.id)
        return self._answer(request, service.id, service.spec, next((each for each in tasks if each.node_id), None))

    async def of_task(self, request: HttpRequest) -> Answer:
        directory = await self._directory()
        task = directory.task(request.parameters["id"])
        return self._answer(request, task.id, directory.view.spec_of(task), task)

    def _answer(self, request: HttpRequest, who: str, spec: ServiceSpec | None, task: Task | None) -> Answer:
        streams = tuple([stream for stream in Stream if is_on(request, stream.value)])
        if not streams:
            return Refusal(400, "Bad parameters: you must choose at least one stream")
        runtime = None if spec is None else spec.task.runtime
        has_terminal = isinstance(runtime, ContainerSpec) and runtime.tty
        form = _Form(
            streams,
            is_on(request, "timestamps"),
            is_on(request, "details"),
            not has_terminal,
            who if task is None else task.service_id,
            task,
        )
        wanted = FollowLogs(
            who,
            is_on(request, "follow"),
            _tail(request),
            read_time(request, "since"),
            joined=True,
            streams=streams,
        )
        is_named = not has_terminal and (request.version is None or request.version >= NAMED_FROM)
        headers = (("Content-Type", MULTIPLEXED if is_named else RAW),)
        return Response(200, headers, self._lines(wanted, form))

    async def _lines(self, wanted: FollowLogs, form: _Form) -> AsyncGenerator[bytes, None]:
        shown, attempts = ShownLines(has_tail=wanted.tail is not None), 0
        while True:
            pieces = Pieces()
            try:
                async with self._cluster.stream(wanted) as inlet:
                    async for item in inlet:
                        attempts = 0
                        for whole in pieces.whole(item):
                            yield _text(whole, shown, wanted, form)
                for rest in pieces.rest(*pieces.held):
                    yield _text(rest, shown, wanted, form)
                return
            except SwarmError as error:
                if not wanted.follow or error.code not in AGAIN or attempts == ATTEMPTS_MAX:
                    yield _note(error.text, form)
                    return
            attempts += 1
            await trio.sleep(ATTEMPT_PAUSE_S)
            if shown.lines:
                wanted = evolve(wanted, since=shown.ask_again(), tail=None)


def _tail(request: HttpRequest) -> int | None:
    text = request.value("tail", "all")
    if text in ("", "all") or text.startswith("-"):
        return None
    if not text.isdecimal() or len(text) > 18:
        raise SwarmError(ErrorCode.INVALID, f"tail: {brief(text)} is neither a number nor all")
    return int(text)


def _text(item: LogItem, shown: ShownLines, wanted: FollowLogs, form: _Form) -> bytes:
    """The lines of an item that were not sent to the client yet."""
    if item.line is None:
        return _note(item.note, form)
    line = shown.new(item.line) if wanted.follow else item.line
    if line is None or line.stream not in form.streams:
        return b""
    texts = [text + b"\n" for text in line.data.split(b"\n")]
    if line.ending is not LineEnd.NEWLINE:
        texts[-1] = texts[-1][:-1]
    return b"".join(_framed(texts, line.stream, _prefix(form, line.at, line.node_id, line.task_id), form))


def _note(text: str, form: _Form) -> bytes:
    """A line about the output itself, on stderr. Left out if the client could not tell whose it is."""
    about = form.about
    if about is None or not text or Stream.STDERR not in form.streams:
        return b""
    prefix = _prefix(form, about.status.at, about.node_id, about.id)
    return b"".join(_framed([f"note: {text}\n".encode()], Stream.STDERR, prefix, form))


def _prefix(form: _Form, at: Instant, node: NodeId, task: TaskId) -> bytes:
    """`TIME DETAILS`, each only if requested."""
    names = {"node": node, "service": form.service_id, "task": task}
    details = ",".join(f"com.docker.swarm.{name}.id={id}" for name, id in names.items())
    return (f"{time_text(at)} " * form.timestamps + f"{details} " * form.details).encode()


def _framed(texts: Iterable[bytes], stream: Stream, prefix: bytes, form: _Form) -> Iterator[bytes]:
    for text in texts:
        if form.framed:
            yield _STREAMS[stream] + bytes(3) + (len(prefix) + len(text)).to_bytes(4, "big")
        yield prefix + text
