"""Converts an expected error that no command has handled into an error message and an exit code.

Every command runs under `ErrorReportingGroup` in `cli.py`, which calls this module. Exception groups are unwrapped,
because Trio nurseries wrap every exception that propagates through them. A traceback is shown only for bugs.
"""

from __future__ import annotations

import click

from swarm.commands.common.context import exit_with_error, fail
from swarm.commands.common.streams import OUTPUT_ERRNOS
from swarm.runtime.errors import SwarmError, flatten_errors

_CLEAN_EXIT_EXCEPTIONS = (SystemExit, KeyboardInterrupt, click.ClickException, click.Abort, click.exceptions.Exit)
"""The exceptions that Click or the interpreter turn into a clean exit, unless they are wrapped in a group."""


def exit_on_expected_error(error: BaseException) -> None:
    """Exit the process if `error` is an expected error or a group of expected errors. Return normally if any of the
    errors indicates a bug.
    """
    from swarm.ports.network.net import DialError  # Imported here because it loads trio.

    errors = flatten_errors(error)
    if not all(isinstance(leaf, (*_CLEAN_EXIT_EXCEPTIONS, SwarmError, DialError, OSError)) for leaf in errors):
        return
    # An exit has already printed its reason, and errors that accompany Ctrl-C are only its consequences.
    first = next((leaf for leaf in errors if isinstance(leaf, _CLEAN_EXIT_EXCEPTIONS)), errors[0])
    if isinstance(first, SwarmError):
        fail(first)
    if isinstance(first, DialError):
        exit_with_error(str(first))
    if isinstance(first, OSError) and (first.filename is not None or first.errno not in OUTPUT_ERRNOS):
        exit_with_error(f"{first.strerror}: {first.filename}" if first.filename else str(first) or type(first).__name__)
    raise first from None  # `run_and_flush` reports lost output
