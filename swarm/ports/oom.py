"""Protects the daemon, and the processes that serve its traffic, from the kernel's out-of-memory (OOM) killer.

The kernel kills the process with the highest score, which is mostly its size. Without protection, that is the daemon
whenever memory is exhausted by many small workers. Children inherit the protection, so every other program is started
through a shell that first gives it up. Resetting the score from the parent would miss the child's first children.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

PROTECTED_SCORE = -500
"""The `oom_score_adj` of protected processes, which is that of dockerd. The score still lets the kernel kill such a
process if it takes more than half of the memory.
"""
_SHELL = "/bin/sh"
_ENV_PROGRAM = "/usr/bin/env"
_RESET_SCRIPT = 'echo {} 2>/dev/null >/proc/self/oom_score_adj; exec "$@"'

_ordinary_score: int | None = None
"""The score for this process's unprotected children, or None if they may inherit this process's score."""


def protect_self() -> None:
    """Protect this process if the system allows it, and from now on reset the score of its other children."""
    global _ordinary_score
    ordinary = max(0, _read_score(os.getpid()))
    protect_process(os.getpid())
    if _read_score(os.getpid()) < ordinary:
        _ordinary_score = ordinary


def protect_process(pid: int) -> None:
    """Protect a process. Does nothing if it is better protected already, or without the privilege."""
    if _read_score(pid) > PROTECTED_SCORE:
        with suppress(OSError):
            Path(f"/proc/{pid}/oom_score_adj").write_text(str(PROTECTED_SCORE))


def drop_protection(
    command: Sequence[str], env: Mapping[str, str] | None, directory: str | None = None
) -> tuple[str, ...]:
    """Return a command line that runs `command` without this process's protection, with `env` and in `directory`.

    A program that cannot be found is left as it is, so that starting it raises the usual error.
    """
    if _ordinary_score is None or not command:
        return tuple(command)
    program = os.path.join(directory or "", command[0]) if "/" in command[0] else command[0]
    if not shutil.which(program, path=os.pathsep.join(os.get_exec_path(env))):
        return tuple(command)
    # A shell drops the variables whose names it cannot use, such as `log.level`.
    odd = [f"{name}={value}" for name, value in (env or {}).items() if not (name.isascii() and name.isidentifier())]
    restoring = (_ENV_PROGRAM, "--", *odd) if odd else ()
    return (_SHELL, "-c", _RESET_SCRIPT.format(_ordinary_score), _SHELL, *restoring, *command)


def _read_score(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/oom_score_adj").read_text())
    except (OSError, ValueError):
        return 0
