"""The terminal as a full screen: keys without echo, lines in place, and everything as it was at the end."""

from __future__ import annotations

import os
import shutil
import sys
import termios
import tty
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import trio

ENTER = "\x1b[?1049h\x1b[?25l\x1b[2J"
"""The alternate screen, which keeps what the terminal shows now, without a cursor."""
LEAVE = "\x1b[0m\x1b[?25h\x1b[?1049l"
READ_BYTES = 1024

_SEQUENCES = {
    "[A": "up", "[B": "down", "[C": "right", "[D": "left", "OA": "up", "OB": "down", "OC": "right", "OD": "left",
    "[5~": "pageup", "[6~": "pagedown", "[H": "home", "[F": "end", "OH": "home", "OF": "end", "[1~": "home", "[4~": "end",
}  # fmt: skip
_CONTROLS = {"\r": "enter", "\n": "enter", "\x7f": "backspace", "\b": "backspace", "\x1b": "escape"}


def keys_of(data: bytes) -> Iterator[str]:
    """The keys in what a terminal sent: characters, and names such as `up`. Unknown sequences are left out."""
    text = data.decode(errors="ignore")
    while text:
        if text[0] == "\x1b" and len(text) > 1:
            end = next((at for at, char in enumerate(text[2:], 2) if char.isalpha() or char == "~"), len(text) - 1)
            name = _SEQUENCES.get(text[1 : end + 1])
            text = text[end + 1 :]
            if name is not None:
                yield name
            continue
        yield _CONTROLS.get(text[0], text[0])
        text = text[1:]


class Terminal:
    """The terminal of this process."""

    def __init__(self) -> None:
        self._input = sys.stdin.fileno()
        self._before = termios.tcgetattr(self._input)
        self._shown: Sequence[str] = ()
        self._size = (0, 0)

    @contextmanager
    def whole(self) -> Iterator[None]:
        """Take the whole screen. At the end, the terminal is as it was, whatever happened."""
        self.enter()
        try:
            yield
        finally:
            self.leave()

    def enter(self) -> None:
        """Take the screen."""
        tty.setcbreak(self._input)  # Ctrl-C and Ctrl-Z keep their meaning
        self._write(ENTER)
        self._shown = ()

    def leave(self) -> None:
        """Give it back."""
        self._write(LEAVE)
        termios.tcsetattr(self._input, termios.TCSADRAIN, self._before)

    async def keys(self) -> Sequence[str]:
        """The next keys. Raises `EOFError` when the terminal is gone."""
        await trio.lowlevel.wait_readable(self._input)
        data = os.read(self._input, READ_BYTES)
        if not data:
            raise EOFError
        return tuple(keys_of(data))

    @property
    def size(self) -> tuple[int, int]:
        """Columns and lines."""
        found = shutil.get_terminal_size()
        return found.columns, found.lines

    def show(self, lines: Sequence[str]) -> None:
        """Show these lines. Only those that have changed are written."""
        if self.size != self._size:
            self._size, self._shown = self.size, ()
            self._write("\x1b[2J")
        changed = (
            f"\x1b[{number};1H{line}\x1b[K"
            for number, line in enumerate(lines, 1)
            if number > len(self._shown) or self._shown[number - 1] != line
        )
        self._write("".join(changed))
        self._shown = lines

    def _write(self, text: str) -> None:
        sys.stdout.write(text)
        sys.stdout.flush()
