"""A small process that writes a Docker Engine's events to files, even while the daemon is not running.

The daemon opens the event stream and passes the connection to a shell, which uses about 0.2 MB of private memory. The
shell appends each event to its container's file, `TASK.CONTAINER.open`, if the daemon has created that file. When the
container is removed, the suffix becomes `.closed`. The shell exits when no open file is left, or when the engine closes
the stream. A lock on the directory shows whether a recorder is running.
"""

from __future__ import annotations

import fcntl
import os
import socket
from contextlib import ExitStack

from swarm.ports.storage import disk
from swarm.ports.system import processes
from swarm.ports.system.processes import SpawnRequest

OPEN_SUFFIX, CLOSED_SUFFIX = ".open", ".closed"
RECORDER_PROCESS_NAME = "swarm-events"
STREAM_FD, LOCK_FD = 3, 4

# The recorder ignores signals, because it has to see what the engine does after the system has signaled all processes.
RECORDER_SCRIPT = f"""\
exec >/dev/null 2>&1
trap '' HUP INT TERM
cd /
directory=$1
while read -r line <&{STREAM_FD}; do
  case $line in *'"ID":"'*) ;; *) continue ;; esac
  container=${{line#*'"ID":"'}}
  container=${{container%%'"'*}}
  case $container in *[!0-9a-f]*) continue ;; esac
  set -- "$directory"/*."$container"{OPEN_SUFFIX}
  if [ -f "$1" ]; then
    printf '%s\\n' "$line" >>"$1"
    case $line in *'"Action":"destroy"'*) mv "$1" "${{1%{OPEN_SUFFIX}}}{CLOSED_SUFFIX}" ;; esac
  fi
  set -- "$directory"/*{OPEN_SUFFIX}
  [ -f "$1" ] || exit
done
"""


def start_recorder(directory: str, engine_socket: str, url: str) -> int | None:
    """Start a recorder of the events at `url` and return its PID, or None if one is running already. Raises `OSError`."""
    with ExitStack() as opened:
        lock = opened.enter_context(disk.open_descriptor(directory, os.O_RDONLY))
        if not disk.try_lock(lock):
            return None
        stream = opened.enter_context(socket.socket(socket.AF_UNIX))
        stream.setblocking(False)  # a hung engine must not block the daemon
        stream.connect(engine_socket)
        stream.send(f"GET {url} HTTP/1.0\r\nHost: docker\r\n\r\n".encode())  # HTTP/1.0 has no chunks to decode
        stream.setblocking(True)
        fds = {}
        for target, source in ((STREAM_FD, stream.fileno()), (LOCK_FD, lock)):
            fds[target] = fcntl.fcntl(source, fcntl.F_DUPFD_CLOEXEC, LOCK_FD + 1)  # above both targets
            opened.callback(os.close, fds[target])
        arguments = ("/bin/sh", "-c", RECORDER_SCRIPT, RECORDER_PROCESS_NAME, os.path.abspath(directory))
        return processes.spawn(SpawnRequest(arguments, {"PATH": os.defpath}, fds))
