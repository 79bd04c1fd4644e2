"""No expected error reaches the user as a traceback, whether or not it is inside an exception group."""

from __future__ import annotations

import errno

import pytest
from typer.testing import CliRunner

from swarm.cli import app
from swarm.commands.common.context import ExitCode
from swarm.commands.exec import copying
from swarm.ports.network.net import DialError
from swarm.runtime.errors import ErrorCode, SwarmError, unwrap_swarm_errors

INTERRUPTED = "interrupted; a change that was in progress may have been applied\n"
DENIED = SwarmError(ErrorCode.DENIED, "not allowed", {"hint": "ask an admin"})


def wrap(*errors: BaseException) -> BaseException:
    return BaseExceptionGroup("outer", [BaseExceptionGroup("inner", errors)])


def run_command_that_raises(error: BaseException, monkeypatch: pytest.MonkeyPatch) -> tuple[int, str]:
    def run(*args: object, **options: object) -> None:
        raise error

    monkeypatch.setattr(copying, "copy_files", run)
    result = CliRunner().invoke(app, ["cp", "--socket", "/nonexistent", "web:/a", "b"], catch_exceptions=False)
    return result.exit_code, result.stderr


@pytest.mark.parametrize("is_grouped", [False, True])
@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (DENIED, ExitCode.FAILED, "error: not allowed\nhint: ask an admin\n"),
        (SwarmError(ErrorCode.UNAVAILABLE, "no leader"), ExitCode.UNREACHABLE, "error: no leader\n"),
        (SwarmError(ErrorCode.PRECONDITION, "locked", {"locked": "1"}), ExitCode.LOCKED, "error: locked\n"),
        (DialError("cannot listen"), ExitCode.FAILED, "error: cannot listen\n"),
        (OSError(errno.EACCES, "Permission denied", "/a"), ExitCode.FAILED, "error: Permission denied: /a\n"),
        (SystemExit(2), ExitCode.USAGE, ""),
        (KeyboardInterrupt(), ExitCode.INTERRUPTED, INTERRUPTED),
    ],
)
def test_expected_error_prints_its_message_and_sets_exit_code(
    error: BaseException, code: int, text: str, is_grouped: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_command_that_raises(wrap(error) if is_grouped else error, monkeypatch) == (code, text)


def test_interrupt_takes_precedence_over_the_errors_it_causes(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_command_that_raises(wrap(DENIED, KeyboardInterrupt()), monkeypatch) == (
        ExitCode.INTERRUPTED,
        INTERRUPTED,
    )


@pytest.mark.parametrize("bug", [KeyError("bug"), wrap(DENIED, KeyError("bug"))])
def test_bug_keeps_its_traceback(bug: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(type(bug)) as raised:
        run_command_that_raises(bug, monkeypatch)
    assert raised.value is bug


def test_only_groups_of_refusals_are_unwrapped() -> None:
    with pytest.raises(SwarmError, match="not allowed"), unwrap_swarm_errors():
        raise wrap(DENIED, SwarmError(ErrorCode.TIMEOUT, "second"))
    with pytest.raises(ExceptionGroup), unwrap_swarm_errors():
        raise wrap(DENIED, KeyError("bug"))
