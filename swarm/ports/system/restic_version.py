"""Reads the version of the host's restic, for backups and for `swarm doctor`."""

from __future__ import annotations

import re
import subprocess

VERSION_TIMEOUT_S = 10.0


def read_restic_version(path: str) -> tuple[int, ...]:
    """Return the major and minor version of the restic at `path`, or () if they are unknown. Blocks."""
    try:
        result = subprocess.run(
            [path, "version"], stdin=subprocess.DEVNULL, capture_output=True, timeout=VERSION_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return ()
    match = re.match(rb"restic (\d{1,4})\.(\d{1,4})", result.stdout)
    return tuple(map(int, match.groups())) if match else ()
