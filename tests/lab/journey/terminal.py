"""Runs shell commands on a terminal, and plays the person who answers their prompts or presses Ctrl-C."""

from __future__ import annotations

import os
import re
import select
import shlex
import subprocess
import time
from collections.abc import Callable, Sequence

PROMPT_S = 0.5
"""How long the output must rest on what looks like a prompt."""
_PROMPT = re.compile(r"[:?#$>] $")
_ESCAPE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


def wrap_in_terminal(commands: str) -> str:
    """Return a shell command that runs `commands` on a new, wide terminal, which is connected to its own streams."""
    script = shlex.quote(f"stty cols 400 rows 50\n{commands}")
    return f"SHELL=/bin/bash TERM=xterm exec script --quiet --return --command {script} /dev/null"


def converse(
    command: Sequence[str], answers: Sequence[str], should_interrupt: Callable[[str], bool], timeout_s: float
) -> subprocess.CompletedProcess[str]:
    """Run a command from `wrap_in_terminal`. Answer its prompts, and press Ctrl-C once `should_interrupt` accepts its output.

    An interrupted command counts as successful. One that leaves an answer unused, or does not end, has the exit code -1.
    """
    unused, received, answered_bytes, is_interrupted = list(answers), b"", 0, False
    deadline = time.monotonic() + timeout_s
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        while time.monotonic() < deadline:
            if select.select([process.stdout], [], [], PROMPT_S)[0]:
                if not (data := os.read(process.stdout.fileno(), 65536)):
                    break
                received += data
            elif unused and _PROMPT.search(_decode(received[answered_bytes:])):
                process.stdin.write(f"{unused.pop(0)}\n".encode())
                answered_bytes = len(received)
            if received and not is_interrupted and should_interrupt(_decode(received)):
                process.stdin.write(b"\x03")
                is_interrupted = True
        else:
            process.kill()
            return subprocess.CompletedProcess(command, -1, f"{_decode(received)}\n(the command did not end)\n")
    if unused:
        return subprocess.CompletedProcess(command, -1, f"{_decode(received)}\n(nothing asked for {unused})\n")
    return subprocess.CompletedProcess(command, 0 if is_interrupted else process.returncode, _decode(received))


def _decode(output: bytes) -> str:
    return re.sub(r"\r+\n?", "\n", _ESCAPE.sub("", output.decode(errors="replace")))
