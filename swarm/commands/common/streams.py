"""Writes lines and tables to stdout, notes to stderr, and copes with readers that stop early and disks that are full.

It imports very little, since the most common commands load no other module for their output.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from unicodedata import combining, east_asian_width

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import TextIO

OUTPUT_LOST = frozenset({errno.EPIPE, errno.ENOSPC, errno.EIO, errno.EFBIG, errno.EDQUOT, errno.EBADF})
"""Errors of stdout that are not bugs: the reader has gone, the disk is full, or stdout was closed from the start."""
ROOM_DEFAULT = 80
"""Columns of a terminal that does not tell its width."""
RUNS = "RUNS"
"""Header of the column of images and commands, the first one to be shortened."""
RUNS_LENGTH_MIN = 12
ERROR = "ERROR"
"""Header of the column that loses its middle next: an error begins with what was done and ends with the cause."""
ERROR_LENGTH_MIN = 40


def deliver_all(run: Callable[[], object]) -> None:
    """Call `run`, then flush stdout. A failure to write ends the process with code 1 and one line, unless the reader
    stopped early (`swarm node ls | head -1`)."""
    try:
        run()
    except OSError as error:
        if error.filename is not None or error.errno not in OUTPUT_LOST:
            raise
        _lost(error)
    finally:
        try:
            sys.stdout.flush()
        except OSError as error:  # at exit, the interpreter would report it with a traceback of its own
            _lost(error)


def _lost(error: OSError) -> None:
    silence(sys.stdout)
    if error.errno != errno.EPIPE:
        sys.stderr.write(f"error: the output could not be written: {error.strerror}\n")
        raise SystemExit(1)


def write(text: str) -> None:
    """Write data to stdout. A reader that stops early (`| head -1`) ends the command, which is not a failure."""
    try:
        sys.stdout.write(text)
    except BrokenPipeError:
        silence(sys.stdout)
        raise SystemExit(0) from None


def silence(stream: TextIO) -> None:
    """Redirect a standard stream to /dev/null, so that flushing its buffer cannot fail."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, stream.fileno())
    os.close(nowhere)


def print_lines(lines: Iterable[str]) -> None:
    """Print lines of data."""
    write("".join(f"{line}\n" for line in lines))


def plain(text: str) -> str:
    """The text on one line, without anything that a terminal would interpret: nodes and tasks choose their texts."""
    if text.isprintable():
        return text
    shown = (each if each.isprintable() else each.encode("unicode_escape").decode() for each in " ".join(text.split()))
    return "".join(shown)


def print_table(header: Sequence[str], rows: Iterable[Sequence[str]], *, whole: bool = False) -> None:
    """Print columns as wide as their widest cell, two spaces apart. On a terminal the table is made to fit unless
    `whole`."""
    table = [tuple(header), *(tuple(map(plain, row)) for row in rows)]
    if sys.stdout.isatty() and not whole:
        table = fitted(table, _room())
    widths = _widths(table)
    print_lines(
        "  ".join(cell + " " * (width - columns(cell)) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in table
    )


def columns(text: str) -> int:
    """How many terminal columns the text takes: wide characters, such as Chinese ones, take two, combining accents
    none."""
    if text.isascii():
        return len(text)
    return sum(2 if east_asian_width(each) in "WF" else not combining(each) for each in text)


def _widths(table: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(columns, column)) for column in zip(*table, strict=True)]


def fitted(table: list[tuple[str, ...]], room: int) -> list[tuple[str, ...]]:
    """A table, whose first row is the header, made narrower when it is wider than `room` columns.

    Empty columns are dropped first, then what a task runs is shortened, then errors lose their middle.
    """
    if _width(table) > room and len(table) > 1:
        filled = [any(column[1:]) for column in zip(*table, strict=True)]
        table = [tuple(cell for cell, keep in zip(row, filled, strict=True) if keep) for row in table]
    for header, length_min, shorten in ((RUNS, RUNS_LENGTH_MIN, _shortened), (ERROR, ERROR_LENGTH_MIN, without_middle)):
        excess = _width(table) - room
        if excess > 0 and header in table[0]:
            at = table[0].index(header)
            length = max(_widths(table)[at] - excess, length_min)
            table = [(*row[:at], shorten(row[at], length), *row[at + 1 :]) for row in table]
    return table


def _width(table: Sequence[Sequence[str]]) -> int:
    widths = _widths(table)
    return sum(widths) + 2 * (len(widths) - 1)


def _shortened(text: str, length: int) -> str:
    return text if len(text) <= length else text[: length - 3] + "..."


def without_middle(text: str, length: int) -> str:
    """The beginning of a long text and, twice as long, its end."""
    kept = length - 5
    return text if len(text) <= length else f"{text[: kept // 3].rstrip()} ... {text[kept // 3 - kept :].lstrip()}"


def _room() -> int:
    """The terminal's width, as `shutil.get_terminal_size` finds it, which takes several times as long to import."""
    given = os.environ.get("COLUMNS", "")
    if given.isdecimal() and int(given) > 0:
        return int(given)
    try:
        return os.get_terminal_size(sys.stdout.fileno()).columns or ROOM_DEFAULT
    except (OSError, ValueError):
        return ROOM_DEFAULT


def note(text: str) -> None:
    """Print lines for the user on stderr. A closed stderr does not end the command."""
    tell("".join(f"{plain(line)}\n" for line in text.split("\n")))


def tell(text: str) -> None:
    """Write text for the user to stderr at once."""
    try:
        sys.stderr.write(text)
        sys.stderr.flush()
    except OSError:
        silence(sys.stderr)
