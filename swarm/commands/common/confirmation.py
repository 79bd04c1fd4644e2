"""Shows what a command is about to lose, and asks the user to confirm it. No other module asks such a question.

Effects and prompts go to stderr, so that stdout contains only the command's result.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto

import typer

from swarm.commands.common import output
from swarm.commands.common.context import exit_with_error, exit_with_usage_error

_is_strict = ContextVar("is_strict", default=False)


class ScriptPolicy(Enum):
    """What a command does if it has neither `--yes` nor a terminal."""

    WARN = auto()
    """Continue. This is the policy for a command whose loss is a side effect, so that existing scripts keep working."""
    REFUSE = auto()
    """Exit with a usage error. This is the policy for a command whose purpose is to replace or delete data."""
    READ_ANSWER = auto()
    """Read the answer from standard input anyway."""


@contextmanager
def fail_on_questions(*, is_strict: bool, is_confirmed: bool = False) -> Iterator[None]:
    """Apply `--strict` within the block: the command fails wherever it would ask for confirmation, even with `--plan`.

    `--yes` overrides `--strict`.
    """
    token = _is_strict.set(is_strict and not is_confirmed)
    try:
        yield
    finally:
        _is_strict.reset(token)


def is_strict() -> bool:
    """Return True if a question fails the command."""
    return _is_strict.get()


def should_preview(*, is_confirmed: bool, is_plan: bool = False) -> bool:
    """Return True if `confirm` would act on a change's losses, so that the command must fetch them beforehand."""
    return is_strict() or (not is_confirmed and not is_plan and is_interactive())


def confirm(
    effects: Iterable[str], question: str, *, is_confirmed: bool = False, in_script: ScriptPolicy = ScriptPolicy.WARN
) -> None:
    """Print the effects, and return if the command may continue. Otherwise exit. `is_confirmed` is the `--yes` flag.

    With `WARN`, each effect is a loss and is printed as a warning, and no effects mean no question. With the other
    policies, the effects are a preview that is printed as it is, and the question does not depend on them.
    """
    if in_script is ScriptPolicy.WARN:
        losses = list(effects)
        output.warn(losses)
        if not losses or not (is_strict() or is_interactive()):
            return
    else:
        for line in effects:
            output.note(line)
    if is_strict():
        hint = "if that is intended, repeat the command without --strict"
        exit_with_error("nothing was changed: this needs a confirmation, and --strict is set", hint=hint)
    if is_confirmed:
        return
    if in_script is ScriptPolicy.REFUSE:
        require_terminal()
    if not typer.confirm(output.sanitize(question), err=True):
        exit_with_error("nothing was changed")


def require_terminal() -> None:
    """Exit with a usage error if there is no terminal to read an answer from."""
    if not sys.stdin.isatty():
        exit_with_usage_error("nothing was changed: there is no terminal to prompt on; add --yes to confirm")


def is_interactive() -> bool:
    """Return True if a user can see a question and answer it."""
    if not all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr)):
        return False
    try:
        # The kernel suspends a background job that reads from its terminal, as it would under `timeout` in a script.
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:
        return True  # Job control applies only to the controlling terminal.
