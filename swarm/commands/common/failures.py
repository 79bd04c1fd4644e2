"""Turns an expected error that no command has handled into an error line and an exit code.

Every command runs below `ReportingGroup` in `cli.py`, which calls this module.
Exception groups are looked into, since every nursery wraps what passes through it. Only a bug keeps its traceback.
"""

from __future__ import annotations

import click

from swarm.commands.common.context import fail, stop
from swarm.commands.common.streams import OUTPUT_LOST
from swarm.runtime.errors import SwarmError, flatten_errors

_HANDLED_ABOVE = (SystemExit, KeyboardInterrupt, click.ClickException, click.Abort, click.exceptions.Exit)
"""Click or the interpreter ends the process properly for these, unless they are in a group."""


def exit_if_expected(error: BaseException) -> None:
    """End the command for an expected error, or for a group of them. Return if any part is a bug."""
    from swarm.ports.network.net import DialError  # it loads trio

    errors = flatten_errors(error)
    if not all(isinstance(each, (*_HANDLED_ABOVE, SwarmError, DialError, OSError)) for each in errors):
        return
    # An exit has printed its reason already, and errors beside Ctrl-C are its consequences.
    first = next((each for each in errors if isinstance(each, _HANDLED_ABOVE)), errors[0])
    if isinstance(first, SwarmError):
        fail(first)
    if isinstance(first, DialError):
        stop(str(first))
    if isinstance(first, OSError) and (first.filename is not None or first.errno not in OUTPUT_LOST):
        stop(f"{first.strerror}: {first.filename}" if first.filename else str(first) or type(first).__name__)
    raise first from None  # `deliver_all` reports lost output
