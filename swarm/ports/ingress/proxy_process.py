"""Starts and finds HAProxy processes. The calls block.

HAProxy runs as a daemon in its own session, without a master process. Like a plain-process task, it therefore outlives
the node's daemon, also under the systemd unit, which has `KillMode=process`.

Each process has its own PID file and runtime API socket, named `NUMBER-TEMPLATE-CONFIG` after a serial number, the
digest of the configuration template and the digest of the configuration. From these names, a later daemon can tell
which process is the newest and which configuration it runs. Because the sockets are separate, a command for the new
process never reaches the process that is being replaced.
"""

from __future__ import annotations

import hashlib
import os
import re
import resource
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from swarm.classes import frozen
from swarm.plan.ingress.proxy_config import LOG_VARIABLE, SOCKET_VARIABLE, TEMPLATE_DIGEST
from swarm.plan.ingress.proxy_output import INSTALL_ADVICE, explain_start_failure, is_bind_failure, is_supported_version
from swarm.ports.ingress.proxy import ProxyConfigError, ProxyError
from swarm.ports.ingress.proxy_files import CONFIG_FILE
from swarm.ports.network.tools import find_tool
from swarm.ports.system import accounts, processes
from swarm.ports.system.processes import ProcessId
from swarm.ports.system.replaced_code import list_replaced_code

START_TIMEOUT_S = 120.0
"""The time limit for a start, most of which is spent loading certificates."""
LOG_ROTATION_BYTES = 8 << 20
"""The size at which the log is rotated. The size is checked at least once per 4 MB of output, and one previous file is
kept.
"""
_PACKAGE_USER = "haproxy"
_UNASSIGNED_ID = 65533
"""The user and group ID under which HAProxy runs if the host has no `haproxy` user. The ID differs from that of
`nobody` (65534), so that tasks that run as `nobody` cannot send signals to HAProxy.
"""
_PID_FILE_PATTERN = re.compile(r"(\d+)-(\w+)-(\w+)\.pid")
_LOG_WRITER_NAME = "swarm-proxy-log"
_LOG_WRITER_SCRIPT = """
exec 3<&0; umask 077
while IFS= read -r line; do
    printf '%s\\n' "$line" >>"$1" || sleep 1
    [ "$(wc -c <"$1")" -lt "$2" ] || mv -f "$1" "$1.1"
    dd bs=4096 count=1024 | cat >>"$1"
done <&3 &
"""
"""A shell script that copies HAProxy's log from stdin to the file `$1`, and rotates the file once it has `$2` bytes.
The script keeps running while the daemon is down, and exits when HAProxy closes the pipe.

`dd` copies in bulk. `read` then copies the rest of the line at which `dd` stopped, so that a rotation never splits a
line, and detects the end of the input. If the disk is slow or full, HAProxy drops lines instead of delaying requests.
The `dd` of uutils cannot write to the file itself: it cuts the file at its own offset when it exits, despite `>>`, and
with `conv=notrunc` it holds lines back until a block is full.
"""


@frozen
class ProxyProcess:
    """A running HAProxy process."""

    id: ProcessId
    number: int
    template_digest: str
    config_digest: str
    socket: Path

    @property
    def is_alive(self) -> bool:
        """Whether the process is still running."""
        return processes.is_alive(self.id)

    @property
    def is_serving(self) -> bool:
        """Whether the process is alive and accepts new connections. When a process is told to finish its requests and
        exit, its runtime API socket is deleted to mark it as no longer serving.
        """
        return self.is_alive and self.socket.exists()

    @property
    def is_binary_replaced(self) -> bool:
        """Whether the program or one of its libraries has been upgraded or removed since the process started."""
        return bool(self.replaced_code)

    @property
    def replaced_code(self) -> frozenset[str]:
        """The paths of the program and libraries that have been upgraded or removed since the process started."""
        return list_replaced_code(self.id.pid)


def compute_config_digest(config: str) -> str:
    """Return the digest that identifies the text of a configuration."""
    return hashlib.sha256(config.encode()).hexdigest()[:12]


def find_binary() -> str:
    """Return the path of HAProxy. Raises ProxyError if it is missing or too old."""
    binary = find_tool("haproxy")
    if binary is None or not is_supported_version(_run([binary, "-v"]).stdout):
        raise ProxyError(INSTALL_ADVICE)
    return binary


def choose_account() -> tuple[int, int] | None:
    """Return the user and group ID to which HAProxy drops its privileges, or None if the daemon is not root."""
    if not accounts.can_switch_user():
        return None
    try:
        account = accounts.resolve_account(_PACKAGE_USER)
    except accounts.AccountError:
        return _UNASSIGNED_ID, _UNASSIGNED_ID
    return account.user_id, account.group_id


def probe_ipv6() -> bool:
    """Return True if the kernel supports IPv6 sockets."""
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        return False
    return True


def read_open_files_limit() -> int:
    """Return the hard limit on open files, which HAProxy inherits."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[1]


def find_processes(directory: Path) -> list[ProxyProcess]:
    """Return the processes that were started in the directory, oldest first, and remove the files of exited ones."""
    found = []
    for path in directory.glob("*.pid"):
        if (name := _PID_FILE_PATTERN.fullmatch(path.name)) is None:
            continue
        text = path.read_text().strip()
        status = processes.stat(int(text)) if text.isdecimal() else None
        # The PID may have been reused. Only our process has the PID file's path among its arguments.
        if status and os.fsencode(path) in processes.read_command_line(status.id.pid).split(b"\0"):
            found.append(ProxyProcess(status.id, int(name[1]), name[2], name[3], path.with_suffix(".sock")))
        else:
            path.with_suffix(".sock").unlink(missing_ok=True)
            path.unlink()
    return sorted(found, key=lambda process: process.number)


def find_log_writers(log_path: Path) -> list[int]:
    """Return the IDs of the processes that copy HAProxy's log to this file."""
    names, running = [_LOG_WRITER_NAME.encode(), os.fsencode(log_path.absolute())], list(processes.iter_processes())
    sessions = {
        process.session for process in running if processes.read_command_line(process.id.pid).split(b"\0")[3:5] == names
    }
    return [process.id.pid for process in running if process.session in sessions]


def start_process(
    command: Sequence[str], directory: Path, config: str, log_path: Path, predecessor: ProxyProcess | None
) -> ProxyProcess:
    """Start HAProxy from the files in the directory, and return once it listens. Raises ProxyError and OSError.

    The new process shares the listening sockets of `predecessor`, which the caller must then stop. HAProxy's own `-sf`
    is not used, because it pauses the old process's listeners while it retries a port that is in use.
    """
    number = max((process.number for process in find_processes(directory)), default=0) + 1
    template_digest = TEMPLATE_DIGEST if TEMPLATE_DIGEST in config else "other"
    name = f"{number}-{template_digest}-{compute_config_digest(config)}"
    arguments = [*command, "-D", "-f", CONFIG_FILE, "-p", str(directory / f"{name}.pid")]
    if predecessor is not None:
        arguments += ["-x", predecessor.socket.name]
    # HAProxy connects to the relay's socket after it has dropped its privileges. Each file has its own permissions.
    directory.chmod(0o711)
    with open_log_pipe(log_path) as log_descriptor:
        variables = {SOCKET_VARIABLE: f"{name}.sock", LOG_VARIABLE: str(log_descriptor)}
        result = _run(arguments, directory, variables, (log_descriptor,))
    started = [process for process in find_processes(directory) if process.number == number]
    if not started:
        (directory / f"{name}.sock").unlink(missing_ok=True)
        error_class = ProxyError if is_bind_failure(result.stdout) else ProxyConfigError
        raise error_class(explain_start_failure(result.stdout))
    return started[0]


@contextmanager
def open_log_pipe(log_path: Path) -> Iterator[int]:
    """Start a log writer, and yield the write end of its input pipe."""
    read_end, write_end = os.pipe()
    try:
        subprocess.run(
            ["/bin/sh", "-c", _LOG_WRITER_SCRIPT, _LOG_WRITER_NAME, log_path.absolute(), str(LOG_ROTATION_BYTES)],
            stdin=read_end,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            env={"PATH": f"{os.environ.get('PATH', '')}:{os.defpath}".lstrip(":")},
            start_new_session=True,
            check=False,
        )
        yield write_end
    finally:
        os.close(read_end)
        os.close(write_end)


def _run(
    arguments: Sequence[str],
    directory: Path | None = None,
    variables: dict[str, str] | None = None,
    descriptors: Sequence[int] = (),
) -> subprocess.CompletedProcess[str]:
    """Run HAProxy without the daemon's environment, and capture all of its output."""
    try:
        return subprocess.run(
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
            cwd=directory,
            env=variables or {},
            pass_fds=descriptors,
            start_new_session=True,
            timeout=START_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise ProxyError(f"HAProxy has not started within {START_TIMEOUT_S:.0f} seconds") from None
    except OSError as error:
        raise ProxyError(f"cannot run {arguments[0]}: {error.strerror}") from None
