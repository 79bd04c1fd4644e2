"""Runs commands on the host of the lab."""

from __future__ import annotations

import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
COMMAND_TIMEOUT_S = 180
BUILD_TIMEOUT_S = 1800


def run(*command: str, stdin: str = "", timeout_s: float = COMMAND_TIMEOUT_S) -> str:
    """Run a command and return its stdout. If it fails, raise `RuntimeError` with the end of its output."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout_s)
    if done.returncode:
        lines = [*done.stdout.splitlines()[-20:], *done.stderr.splitlines()[-20:]]
        raise RuntimeError(f"{' '.join(command)}: " + "\n".join(lines))
    return done.stdout


def run_long(*command: str) -> str:
    """Run a command that takes minutes, as `run` does."""
    return run(*command, timeout_s=BUILD_TIMEOUT_S)
