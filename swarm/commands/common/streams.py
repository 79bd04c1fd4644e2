"""Writes lines and tables to stdout and notes to stderr, handling closed pipes and full disks.

Names, labels and errors come from other users and from nodes. The `print_*` functions and `note` escape them, so callers
need not. Only `write` and `write_stderr` pass text on unchanged.

This module has very few imports, since the most common commands load no other module for their output.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from unicodedata import category, combining, east_asian_width

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import TextIO

OUTPUT_ERRNOS = frozenset({errno.EPIPE, errno.ENOSPC, errno.EIO, errno.EFBIG, errno.EDQUOT, errno.EBADF})
"""The error numbers of stdout write failures that do not indicate a bug: the reader closed the pipe, the disk is full,
or stdout was already closed at startup.
"""
DEFAULT_TERMINAL_WIDTH = 80
"""The number of columns assumed for a terminal that does not report its width."""
VERSION_COLUMN_HEADER = "VERSION"
"""The header of a column that is dropped to make room for the RUNS column, provided that all its cells are equal."""
RUNS_COLUMN_HEADER = "RUNS"
"""The header of the table column that shows images and commands. This column is truncated first when a table is too wide."""
RUNS_COLUMN_WIDTH_MIN = 12
ERROR_COLUMN_HEADER = "ERROR"
"""The header of the error column, which is truncated after the RUNS column when a table is too wide. Text is removed
from the middle, because an error message starts with the action and ends with the cause.
"""
ERROR_COLUMN_WIDTH_MIN = 40
_CLUSTER_COMMAND_PATTERN = (
    r"(^`|^ +|[;&|] )swarm (?!(?:up|join|recover|restore|unit|setup|login|context)\b|[^;&|]*--(?:socket|state-dir) )"
)
_command_prefix = ""


def run_and_flush(command: Callable[[], object]) -> None:
    """Call `command`, then flush stdout. If writing fails, print a one-line error and exit with code 1. A reader that
    closes the pipe early, as in `swarm node ls | head -1`, is not treated as an error.
    """
    try:
        command()
    except OSError as error:
        if error.filename is not None or error.errno not in OUTPUT_ERRNOS:
            raise
        _handle_output_error(error)
    finally:
        try:
            sys.stdout.flush()
        except OSError as error:  # Otherwise the interpreter would report it at exit, with a traceback.
            _handle_output_error(error)


def _handle_output_error(error: OSError) -> None:
    redirect_to_devnull(sys.stdout)
    if error.errno != errno.EPIPE:
        sys.stderr.write(f"error: the output could not be written: {error.strerror}\n")
        raise SystemExit(1)


def write(text: str) -> None:
    """Write text to stdout. If the reader has stopped early (`| head -1`), exit successfully."""
    try:
        sys.stdout.write(text)
    except BrokenPipeError:
        redirect_to_devnull(sys.stdout)
        raise SystemExit(0) from None


def redirect_to_devnull(stream: TextIO) -> None:
    """Redirect a standard stream to /dev/null, so that flushing its buffer cannot fail."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, stream.fileno())
    os.close(nowhere)


def print_lines(lines: Iterable[str]) -> None:
    """Print each string to stdout as exactly one line, with its control characters escaped."""
    write("".join(f"{escape_controls(line)}\n" for line in lines))


def print_names(names: Iterable[str]) -> None:
    """Print names or IDs for a script, one per line. Scripts reuse them, so all kinds of spaces and joiners are kept."""
    write("".join(f"{escape_controls(name, _escape_in_name)}\n" for name in names))


def _escape_in_name(char: str) -> str:
    is_text = category(char) == "Zs" or char in "\N{ZERO WIDTH NON-JOINER}\N{ZERO WIDTH JOINER}"
    return char if is_text else _escape_like_python(char)


def _escape_like_python(char: str) -> str:
    return char.encode("unicode_escape").decode()


def escape_controls(text: str, escape: Callable[[str], str] = _escape_like_python) -> str:
    """Return `text` with `escape` applied to each character that is not printable, including line breaks."""
    return text if text.isprintable() else "".join(char if char.isprintable() else escape(char) for char in text)


def sanitize(text: str) -> str:
    """Return `text` as a single line with terminal control characters escaped. Text from nodes and tasks is untrusted."""
    return text if text.isprintable() else escape_controls(" ".join(text.split()))


def print_table(header: Sequence[str], rows: Iterable[Sequence[str]], *, no_truncate: bool = False) -> None:
    """Print a table whose columns are as wide as their widest cell and two spaces apart. On a terminal, it is truncated
    to fit unless `no_truncate` is set.
    """
    table = [tuple(header), *(tuple(map(sanitize, row)) for row in rows)]
    if sys.stdout.isatty() and not no_truncate:
        table = fit_table(table, _get_terminal_width())
    widths = _compute_column_widths(table)
    print_lines(
        "  ".join(cell + " " * (width - measure_width(cell)) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in table
    )


def measure_width(text: str) -> int:
    """Return the number of terminal columns that `text` occupies. Wide characters, such as Chinese characters, take two
    columns. Combining accents have zero width.
    """
    if text.isascii():
        return len(text)
    return sum(2 if east_asian_width(char) in "WF" else not combining(char) for char in text)


def _compute_column_widths(table: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(measure_width, column)) for column in zip(*table, strict=True)]


def fit_table(table: list[tuple[str, ...]], width_max: int) -> list[tuple[str, ...]]:
    """Shrink a table to fit in `width_max` terminal columns. The first row of `table` is the header.

    Empty columns are dropped first, along with a node version that is the same in every row. Then the RUNS column is
    truncated, and finally error messages are shortened in the middle.
    """
    if _compute_table_width(table) > width_max and len(table) > 1:
        filled = [_is_column_informative(column, table[0]) for column in zip(*table, strict=True)]
        table = [tuple(cell for cell, keep in zip(row, filled, strict=True) if keep) for row in table]
    for header, length_min, shorten in (
        (RUNS_COLUMN_HEADER, RUNS_COLUMN_WIDTH_MIN, _truncate_end),
        (ERROR_COLUMN_HEADER, ERROR_COLUMN_WIDTH_MIN, truncate_middle),
    ):
        excess = _compute_table_width(table) - width_max
        if excess > 0 and header in table[0]:
            column = table[0].index(header)
            length = max(_compute_column_widths(table)[column] - excess, length_min)
            table = [(*row[:column], shorten(row[column], length), *row[column + 1 :]) for row in table]
    return table


def _is_column_informative(column: Sequence[str], headers: Sequence[str]) -> bool:
    header, *cells = column
    if header == VERSION_COLUMN_HEADER and RUNS_COLUMN_HEADER in headers:
        return len(set(cells)) > 1
    return any(cells)


def _compute_table_width(table: Sequence[Sequence[str]]) -> int:
    widths = _compute_column_widths(table)
    return sum(widths) + 2 * (len(widths) - 1)


def _truncate_end(text: str, length: int) -> str:
    return text if len(text) <= length else text[: length - 3] + "..."


def truncate_middle(text: str, length: int) -> str:
    """Shorten `text` to `length` by removing its middle, keeping twice as much of the end as of the start."""
    budget = length - 5
    return (
        text if len(text) <= length else f"{text[: budget // 3].rstrip()} ... {text[budget // 3 - budget :].lstrip()}"
    )


def _get_terminal_width() -> int:
    """Return the terminal's width like `shutil.get_terminal_size`, without the cost of importing `shutil`."""
    given = os.environ.get("COLUMNS", "")
    if given.isdecimal() and int(given) > 0:
        return int(given)
    try:
        return os.get_terminal_size(sys.stdout.fileno()).columns or DEFAULT_TERMINAL_WIDTH
    except (OSError, ValueError):
        return DEFAULT_TERMINAL_WIDTH


def set_command_prefix(prefix: str) -> None:
    """Set the assignment, such as `SWARM_CONTEXT=local`, that suggested commands need. See `direct_suggestions`."""
    global _command_prefix
    _command_prefix = prefix


def direct_commands(text: str) -> str:
    """Put the prefix before each `swarm` command that the text quotes in backticks, or that is an indented line of its own.

    Commands that choose their own node, and those that run through `ssh`, stay as they are.
    """
    if not _command_prefix:
        return text
    import re

    def direct(match: re.Match[str]) -> str:
        if match[0].lstrip("` ").startswith("ssh "):
            return match[0]
        return re.sub(_CLUSTER_COMMAND_PATTERN, lambda found: f"{found[1]}{_command_prefix} swarm ", match[0])

    return re.sub(r"`[^`\n]*`|^ +[^`\n]*$", direct, text, flags=re.MULTILINE)


def note(text: str) -> None:
    """Print one message for the user on stderr. A closed stderr does not end the command.

    Lines after the first are indented, so that a line break in a name or an error cannot forge another message.
    """
    first, *rest = map(sanitize, direct_commands(text).split("\n"))
    lines = [first, *(line and f"  {line.removeprefix('  ')}" for line in rest)]
    write_stderr("".join(f"{line}\n" for line in lines))


def write_stderr(text: str) -> None:
    """Write text to stderr and flush it."""
    try:
        sys.stderr.write(text)
        sys.stderr.flush()
    except OSError:
        redirect_to_devnull(sys.stderr)
