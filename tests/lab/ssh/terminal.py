"""Runs a program of the lab's client on a terminal, and types its input."""

from __future__ import annotations

import os
import pty
import re
import select
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeAlias

from tests.lab.servers import SshLab

SILENCE_S_MAX = 300
"""The limit for a wait for output. It only ends a hang."""


class Terminal:
    def __init__(self, lab: SshLab, *command: str) -> None:
        self.text = ""
        self._seen = 0
        line = lab.build_client_command("env", "TERM=xterm", *command)
        self._descriptor, child = pty.openpty()
        self.process = subprocess.Popen(["setsid", "--ctty", *line], stdin=child, stdout=child, stderr=child)
        os.close(child)

    def expect(self, pattern: str) -> re.Match[str]:
        while not (match := re.compile(pattern).search(self.text, self._seen)):
            assert self._read(), f"{pattern!r} is not in {self.text!r}"
        self._seen = match.end()
        return match

    def type(self, text: str) -> None:
        time.sleep(0.3)  # A command prints its first output before it takes over the signals.
        os.write(self._descriptor, text.encode())

    def finish(self) -> int:
        while self._read():
            pass
        return self.process.wait()

    def close(self) -> None:
        os.close(self._descriptor)
        self.process.kill()
        self.process.wait()

    def _read(self) -> bool:
        assert select.select([self._descriptor], [], [], SILENCE_S_MAX)[0], f"stuck after {self.text!r}"
        with suppress(OSError):
            data = os.read(self._descriptor, 65536)
            self.text += data.decode(errors="replace")
            return bool(data)
        return False


OpenTerminal: TypeAlias = Callable[..., Terminal]
