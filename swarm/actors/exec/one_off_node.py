"""Serves the client of a one-off task on the task's node: reports delays, relays the streams, and returns the result."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from swarm.actors.agent.tasks.one_off_session import CLAIM_TIMEOUT_S, OneOffSession
from swarm.actors.exec.running import forward_input
from swarm.backoff import Backoff
from swarm.model.one_off import EXEC_FAILURE_EXIT_CODES, EXIT_CODE_DETAIL, ONE_OFF_STOP_GRACE_S_MAX, OneOffSpec
from swarm.model.states import TaskState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet, Sink
from swarm.runtime.scope import run_shielded
from swarm.wire.messages.exec import ExecInput, ExecOutput

NOTICE_INTERVAL_S = 2.0
"""Seconds between checks of why a task has not started. A task that starts sooner produces no notice."""
POLL_INTERVAL_MIN_S = 0.005
POLL_INTERVAL_MAX_S = 0.25
RESULT_TIMEOUT_S = 2 * ONE_OFF_STOP_GRACE_S_MAX
"""Seconds to wait for a task's exit code after its output has ended. The wait is long only if the runtime has failed."""


async def serve_one_off_client(
    spec: OneOffSpec,
    find_session: Callable[[], Awaitable[OneOffSession | None]],
    input_stream: Inlet[ExecInput],
    sink: Sink[ExecOutput],
) -> None:
    """Claim the task's session and relay its streams until it exits. The task is stopped when this function returns.
    For a detached task, return once the task has started, and leave it running.

    Raises `SwarmError` if the task fails to start, or is stopped before its command exits.
    """

    async def send_output(data: bytes, is_error: bool) -> None:
        await sink.send(ExecOutput(data, is_error))

    session = await _wait_for_assignment(find_session)
    session.claim(spec)
    try:
        await _wait_for_start(session, sink)
        if session.is_detached:
            return
        assert session.streams is not None, "a one-off task must be attached to before it starts"
        await sink.send(ExecOutput())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(forward_input, session.streams, input_stream, nursery.cancel_scope)
            await session.streams.copy_output(send_output)
            with trio.move_on_after(RESULT_TIMEOUT_S):
                await session.wait_until(lambda: session.status.state.is_terminal)
            await _send_result(session, sink)
            nursery.cancel_scope.cancel()
    finally:
        session.close()
        if session.streams is not None:
            await run_shielded(session.streams.aclose)


async def _wait_for_assignment(find_session: Callable[[], Awaitable[OneOffSession | None]]) -> OneOffSession:
    """Return the task's session. The client may arrive before the assignment, which takes another relay path."""
    backoff = Backoff(POLL_INTERVAL_MIN_S, POLL_INTERVAL_MAX_S)
    with trio.move_on_after(CLAIM_TIMEOUT_S):
        while (session := await find_session()) is None:  # noqa: ASYNC110
            await trio.sleep(backoff.next_delay_s())
        return session
    raise SwarmError(ErrorCode.PRECONDITION, "the one-off task did not reach its node; the command has not run")


async def _wait_for_start(session: OneOffSession, sink: Sink[ExecOutput]) -> None:
    """Wait until the task has started, and tell the client what it is waiting for. Raises PRECONDITION if it fails."""
    last_notice = ""
    while True:
        with trio.move_on_after(NOTICE_INTERVAL_S):
            await session.wait_until(lambda: session.has_started or session.status.state.is_terminal)
            break
        step = "starting" if session.status.state is TaskState.STARTING else "preparing"
        notice = session.status.error or f"{step} the task on its node"
        if notice != last_notice:
            await sink.send(ExecOutput(notice=notice))
            last_notice = notice
    if not session.has_started:
        has_failed = session.status.state in (TaskState.FAILED, TaskState.REJECTED)
        reason = session.status.error if has_failed else session.stop_reason or "it was stopped"
        code = session.status.exit_code
        details = {EXIT_CODE_DETAIL: str(code)} if code in EXEC_FAILURE_EXIT_CODES else {}
        raise SwarmError(ErrorCode.PRECONDITION, f"the one-off task did not start: {reason}", details)


async def _send_result(session: OneOffSession, sink: Sink[ExecOutput]) -> None:
    """Send the command's exit code. Raises PRECONDITION if the command did not exit by itself.

    A command that was stopped may well exit with 0, which must not make half a dump look complete.
    """
    status = session.status
    if status.state not in (TaskState.COMPLETE, TaskState.FAILED):
        reason = session.stop_reason or status.error or "its node lost track of it"
        raise SwarmError(ErrorCode.PRECONDITION, f"the one-off task was stopped before its command finished: {reason}")
    if status.exit_code is None:
        raise SwarmError(ErrorCode.PRECONDITION, f"the one-off task failed: {status.error}")
    if status.state is TaskState.FAILED and session.exit_detail:
        await sink.send(ExecOutput(notice=session.exit_detail))
    await sink.send(ExecOutput(exit_code=status.exit_code))
