"""Implements `swarm docker-socket`: Docker's API of a cluster elsewhere, on a socket of this machine.

Each connection of a program is carried to a manager over a link of its own. The manager answers with the rights of whoever has
logged in here, so this process decides nothing.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from tempfile import TemporaryDirectory

import trio
from attrs import define, field

from swarm.commands.common import output
from swarm.commands.common.context import ExitCode, fail, failing_if_refused, keep_valid, stop
from swarm.http.server import Server
from swarm.http.values import Answer, HttpRequest, Refusal, refusal_response
from swarm.ports import threads
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.net import DialError
from swarm.ports.storage import user_logins
from swarm.ports.storage.default_paths import HERE, SCHEME, chosen_context, contexts_path
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import Incoming
from swarm.wire.codec import declaration, decode_message, encode_reply
from swarm.wire.local import PATH_BYTES_MAX, LastingListener, listen_local
from swarm.wire.local_link import DaemonLink, open_daemon
from swarm.wire.messages.docker import ConnectDocker
from swarm.wire.messages.exec import ProgramInput, ReadInput

PART_BYTES = 64 * 1024
SOCKET_NAME = "docker.sock"
"""In the context's directory, which only its owner may open."""
_INPUT = declaration(ReadInput(""))


def serve(path: str | None, command: Sequence[str]) -> None:
    """Serve the socket: while the command runs, if there is one, or else until somebody ends this."""
    context = chosen_context()
    if context == HERE:
        text = "commands go to this machine's own node, which serves Docker's API itself: docker.sock in its state directory"
        hint = "for a cluster elsewhere: swarm login HOST:PORT TOKEN, or swarm context use NAME"
        stop(text, ExitCode.FAILED, hint)
    with failing_if_refused():
        login = user_logins.load(context)
    greeting = f"Docker's API of {context}, with the rights of {login.user}; Ctrl-C ends it"
    try:
        with _place(path, context, has_command=bool(command)) as place:
            code = trio.run(_serve, SCHEME + context, place, command, greeting)
    except DialError as error:
        fail(SwarmError(ErrorCode.PRECONDITION, str(error)))
    except KeyboardInterrupt:
        code = ExitCode.DONE
    raise SystemExit(code)


@contextmanager
def _place(path: str | None, context: str, *, has_command: bool) -> Iterator[str]:
    """Where to make the socket. A command gets one of its own, so any number of them may run at once."""
    usual = os.path.join(contexts_path(), context, SOCKET_NAME)
    if path is None and (has_command or len(os.fsencode(usual)) > PATH_BYTES_MAX):
        with TemporaryDirectory(prefix="swarm-") as own:  # only its owner may open it, too
            yield os.path.join(own, SOCKET_NAME)
    else:
        yield path or usual


async def _serve(cluster: str, path: str, command: Sequence[str], greeting: str) -> int:
    async with listen_local(path, option="--path") as listener:
        host = f"unix://{path}"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_accept, cluster, listener, nursery)
            if command:
                code = await _run(command, host)
            else:
                output.note(greeting)
                output.print_lines([f"export DOCKER_HOST={host}"])
                with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
                    await anext(signals)
                code = ExitCode.DONE
            nursery.cancel_scope.cancel()
    return code


async def _run(command: Sequence[str], host: str) -> int:
    """The exit code of a command that finds the socket, as a shell tells it."""
    environment = {name: value for name, value in os.environ.items() if name != "DOCKER_CONTEXT"}
    run = partial(trio.run_process, check=False, stdin=None, env=environment | {"DOCKER_HOST": host})
    with trio.open_signal_receiver(signal.SIGINT):  # the command gets it, too, and decides
        try:
            code = (await run(list(command))).returncode
        except OSError as error:
            stop(f"cannot run {command[0]}: {error.strerror}", ExitCode.FAILED)
    return code if code >= 0 else 128 - code


async def _accept(cluster: str, listener: LastingListener, nursery: trio.Nursery) -> None:
    while True:
        nursery.start_soon(carry, cluster, await listener.accept())


async def carry(cluster: str, client: trio.SocketStream) -> None:
    """Carry a program's connection to the cluster (`context:NAME`), until either side ends it."""
    async with client, trio.open_nursery() as nursery:
        typed = Typed(client, nursery, SystemEntropy().new())
        try:
            await threads.run_sync(keep_valid, cluster.removeprefix(SCHEME))
            async with open_daemon(cluster, typed) as manager:
                refusal = await answer(manager, typed)
        except SwarmError as error:
            refusal = error
        if refusal is not None and not typed.has_passed:  # else the program waits for an answer, and asks nothing more
            await _refuse(client, refusal)
        nursery.cancel_scope.cancel()


async def answer(manager: DaemonLink, typed: Typed) -> SwarmError | None:
    """Pass on what the manager answers. Returns why it does not, if the program has heard nothing yet."""
    has_begun = False
    try:
        async with manager.stream(ConnectDocker(typed.session)) as answers:
            async for item in answers:
                has_begun = True
                if item.data:
                    await typed.client.send_all(item.data)
                if item.exit_code is not None:
                    await typed.client.send_eof()
    except SwarmError as error:
        return None if has_begun else error
    except (trio.BrokenResourceError, trio.ClosedResourceError):
        pass  # the program has gone
    return None


async def _refuse(client: trio.abc.HalfCloseableStream, error: SwarmError) -> None:
    """Tell the program why nobody answers."""
    status = 403 if error.code is ErrorCode.DENIED else 503
    refusal = Refusal(status, "; ".join(filter(None, (error.text, error.details.get("hint")))))

    async def say(request: HttpRequest) -> Answer:
        return refusal_response(refusal).with_headers(("Connection", "close"))

    await Server(say).take(client)


@define(eq=False)
class Typed:
    """Answers the manager's one question: what the program sends."""

    client: trio.abc.HalfCloseableStream
    nursery: trio.Nursery
    session: str
    has_passed: bool = False
    """Whether the manager got a part of what the program sent."""
    _is_asked: bool = field(default=False)

    def handle(self, incoming: Incoming) -> None:
        """See `RequestHandler`."""
        opened = incoming.open
        request = decode_message(_INPUT, opened.body) if opened.tag == _INPUT.tag else None
        if self._is_asked or request != ReadInput(self.session):
            incoming.fail(SwarmError(ErrorCode.NOT_FOUND, "this program answers no other calls"))
            return
        self._is_asked = True
        self.nursery.start_soon(self._send, incoming)

    async def _send(self, incoming: Incoming) -> None:
        """Pass on what the program sends. When it has sent everything, it may still read."""
        with trio.CancelScope() as scope:
            incoming.on_cancel(scope.cancel)
            try:
                while data := await self.client.receive_some(PART_BYTES):
                    self.has_passed = True
                    await incoming.send(encode_reply(_INPUT, ProgramInput(bytes(data))))
                await incoming.send(encode_reply(_INPUT, ProgramInput(is_end=True)))
                await trio.sleep_forever()
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                incoming.answer()
