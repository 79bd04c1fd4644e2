"""Runs the terminal in full-screen mode: reads keys without echo, redraws lines in place, and restores the terminal on
exit.
"""

from __future__ import annotations

import os
import shutil
import sys
import termios
import tty
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import trio

ENTER_FULL_SCREEN = "\x1b[?1049h\x1b[?25l\x1b[2J"
"""The escape sequence that hides the cursor and switches to the alternate screen, preserving the current contents."""
LEAVE_FULL_SCREEN = "\x1b[0m\x1b[?25h\x1b[?1049l"
KEY_READ_BYTES = 1024

_KEYS_BY_ESCAPE_SEQUENCE = {
    "[A": "up", "[B": "down", "[C": "right", "[D": "left", "OA": "up", "OB": "down", "OC": "right", "OD": "left",
    "[5~": "pageup", "[6~": "pagedown", "[H": "home", "[F": "end", "OH": "home", "OF": "end", "[1~": "home", "[4~": "end",
}  # fmt: skip
_KEYS_BY_CONTROL_CHARACTER = {"\r": "enter", "\n": "enter", "\x7f": "backspace", "\b": "backspace", "\x1b": "escape"}


def parse_keys(data: bytes) -> Iterator[str]:
    """Yield the keys in terminal input, as characters or as names such as `up`. Unknown escape sequences are skipped."""
    text = data.decode(errors="ignore")
    while text:
        if text[0] == "\x1b" and len(text) > 1:
            end = next(
                (index for index, char in enumerate(text[2:], 2) if char.isalpha() or char == "~"), len(text) - 1
            )
            name = _KEYS_BY_ESCAPE_SEQUENCE.get(text[1 : end + 1])
            text = text[end + 1 :]
            if name is not None:
                yield name
            continue
        yield _KEYS_BY_CONTROL_CHARACTER.get(text[0], text[0])
        text = text[1:]


class Terminal:
    """The terminal of this process."""

    def __init__(self) -> None:
        self._input = sys.stdin.fileno()
        self._original_settings = termios.tcgetattr(self._input)
        self._shown: Sequence[str] = ()
        self._size = (0, 0)

    @contextmanager
    def use_full_screen(self) -> Iterator[None]:
        """Enter full-screen mode, and restore the terminal on exit, even after an error."""
        self.enter()
        try:
            yield
        finally:
            self.leave()

    def enter(self) -> None:
        """Enter full-screen mode."""
        tty.setcbreak(self._input)  # Ctrl-C and Ctrl-Z still send their signals.
        self._write(ENTER_FULL_SCREEN)
        self._shown = ()

    def leave(self) -> None:
        """Leave full-screen mode and restore the terminal's settings."""
        self._write(LEAVE_FULL_SCREEN)
        termios.tcsetattr(self._input, termios.TCSADRAIN, self._original_settings)

    async def read_keys(self) -> Sequence[str]:
        """Wait for input and return its keys. Raises `EOFError` if the terminal is gone."""
        await trio.lowlevel.wait_readable(self._input)
        data = os.read(self._input, KEY_READ_BYTES)
        if not data:
            raise EOFError
        return tuple(parse_keys(data))

    @property
    def size(self) -> tuple[int, int]:
        """The terminal's size in columns and lines."""
        size = shutil.get_terminal_size()
        return size.columns, size.lines

    def show(self, lines: Sequence[str]) -> None:
        """Display `lines`, rewriting only those that have changed."""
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
