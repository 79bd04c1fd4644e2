"""Runs the README's commands verbatim, one line at a time: `python3 tests/readme.py [COMMAND_TO_LEAVE_OUT...]`.

`.ci/bare` provides an environment like a new user's machine. The run stops at the first command that fails.
"""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import time
from pathlib import Path

README = Path(__file__).parents[1] / "README.md"
UNTIL_CTRL_C = ("swarm ui", "swarm top")
"""The commands that keep running until they are interrupted."""
SHOWN_S = 5.0


def extract_commands(page: str) -> list[str]:
    """Return the command lines in the page's shell code blocks."""
    blocks = re.findall(r"^```sh\n(.*?)^```", page, flags=re.MULTILINE | re.DOTALL)
    return [line for block in blocks for line in block.splitlines() if line.partition("#")[0].strip()]


def run_line(line: str) -> int:
    """Run one command line and return its exit code."""
    shell = subprocess.Popen(["bash", "-c", line], stdin=subprocess.DEVNULL)
    if line.startswith(UNTIL_CTRL_C):
        time.sleep(SHOWN_S)
        shell.send_signal(signal.SIGINT)
    return shell.wait()


def main() -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell makes its background jobs ignore Ctrl-C
    for line in extract_commands(README.read_text()):
        if line.startswith(tuple(sys.argv[1:])):
            continue
        print(f"\n$ {line}", flush=True)
        began = time.monotonic()
        if code := run_line(line):
            sys.exit(f"exit code {code}: {line}")
        print(f"({time.monotonic() - began:.0f} s)", flush=True)


if __name__ == "__main__":
    main()
