"""Limits the size of the log file of a daemon that runs outside systemd. Under systemd, the journal does that.

The file is the standard error of the daemon and of its helper processes, which cannot be told to open another file. So
its content is copied, and the file is emptied in place.
"""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from pathlib import Path

from swarm.ports.storage.paths import LOG_NAME, OLD_LOG_NAME

ROTATION_BYTES = 8 << 20
"""The size at which the log is rotated. One previous file is kept."""
KEPT_BYTES_MAX = 2 * ROTATION_BYTES
"""The most that is copied, since a log that an earlier release wrote may be of any size."""


def rotate_log(state_dir: Path, descriptor: int) -> None:
    """Rotate the node's log if it is full, and if `descriptor` refers to it."""
    with suppress(OSError):
        status = os.fstat(descriptor)
        if status.st_size < ROTATION_BYTES or not os.path.samestat(status, (state_dir / LOG_NAME).stat()):
            return
        # On a full disk the copy fails, and emptying the log is all the more useful.
        with suppress(OSError), (state_dir / LOG_NAME).open("rb") as log, (state_dir / OLD_LOG_NAME).open("wb") as old:
            log.seek(max(0, status.st_size - KEPT_BYTES_MAX))
            old.write(log.read(KEPT_BYTES_MAX))
        # Without O_APPEND, as after `2>swarm.log`, the next line would be written at the old offset.
        fcntl.fcntl(descriptor, fcntl.F_SETFL, fcntl.fcntl(descriptor, fcntl.F_GETFL) | os.O_APPEND)
        os.ftruncate(descriptor, 0)
