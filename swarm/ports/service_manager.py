"""Talks to systemd: notifies it through `NOTIFY_SOCKET`, and finds and controls the node's unit through `systemctl`."""

from __future__ import annotations

import functools
import os
import re
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

from swarm.classes import frozen

UNIT_NAME = "swarm.service"
UNIT_VARIABLE = "SWARM_IN_UNIT"
"""The environment variable through which the unit tells the daemon that systemd started it."""
WATCHDOG_VARIABLE = "SWARM_WATCHDOG_SEC"
"""The environment variable through which the unit asks for a `Watchdog`, with its timeout in seconds."""
KEPT_CGROUP_SUFFIX = ".kept"
"""Appended to the unit's cgroup, it names the cgroup that holds the node's processes while no daemon runs."""
_NOTIFY_VARIABLE = "NOTIFY_SOCKET"
_QUERY_TIMEOUT_S = 60.0
"""Seconds after which an unanswered query counts as a systemd that is not running."""
_UNIT_COMMAND_PATTERN = re.compile(r"argv\[\]=(.+?) -m swarm up --state-dir (.+?) (?:; |--)")
"""The command of every unit that `swarm unit` has ever printed, as `systemctl show` gives it. Options may follow."""


@functools.cache
def take_notify_address() -> str:
    """Return the address of the service manager's socket, or an empty string if there is none.

    The first call removes it from the environment, so that no child process inherits it.
    """
    return os.environ.pop(_NOTIFY_VARIABLE, "")


def notify_ready() -> None:
    """Tell the service manager that the daemon has started. Does nothing without a service manager."""
    _send_notification("READY=1")


def extend_timeout(seconds: float) -> None:
    """Ask the service manager to extend its start or stop timeout by `seconds`. Does nothing without a service manager."""
    _send_notification(f"EXTEND_TIMEOUT_USEC={int(seconds * 1e6)}")


class Watchdog:
    """systemd's watchdog for this process, which is off until the first ping.

    Each ping sets the timeout, and systemd forgets it when the unit restarts. The unit does not use `WatchdogSec`,
    because after a downgrade, systemd would keep killing an older daemon that sends no pings.
    """

    def __init__(self) -> None:
        text = os.environ.get(WATCHDOG_VARIABLE, "")
        self.timeout_s = int(text) if text.isdecimal() else 0
        """The seconds without a ping after which systemd restarts the daemon, or 0 if it never does."""
        self._paused_until = 0.0

    def ping(self) -> None:
        """Reset the watchdog's timer. The ping is dropped if systemd is not reading its socket."""
        if self.timeout_s:
            seconds = self.timeout_s + max(0.0, self._paused_until - time.monotonic())
            _send_notification(f"WATCHDOG=1\nWATCHDOG_USEC={int(seconds * 1e6)}", socket.MSG_DONTWAIT)

    def allow_pause(self, seconds: float) -> None:
        """Extend the timeout by `seconds`, because this process is about to be frozen on purpose."""
        self._paused_until = time.monotonic() + seconds
        self.ping()


@functools.cache
def get_watchdog() -> Watchdog:
    """Return this process's watchdog."""
    return Watchdog()


def _send_notification(text: str, flags: int = 0) -> None:
    address = os.environ.get(_NOTIFY_VARIABLE) or take_notify_address()
    if address[:1] not in ("/", "@"):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender, suppress(OSError):
        sender.sendto(text.encode(), flags, "\0" + address[1:] if address[0] == "@" else address)


@frozen
class UnitStatus:
    """The state of this user's `swarm.service`: the system unit for root, and the user unit for anyone else."""

    python: str
    state_dir: str
    is_busy: bool
    """Whether the unit is running, or is about to start or stop."""
    is_waiting_to_restart: bool
    """Whether the daemon has failed, and systemd is about to start it again."""
    pid: int
    """The process ID of the current or last daemon."""
    exit_code: int | None
    """The last daemon's exit code, or the negated number of the signal that killed it. None while it runs."""

    @property
    def is_this_installation(self) -> bool:
        """Whether the unit runs the same copy of swarm as this process does."""
        theirs, ours = Path(self.python), Path(sys.executable)
        # Virtual environments link to the same interpreter, so the directories must match too.
        return theirs.parent.resolve() == ours.parent.resolve() and theirs.resolve() == ours.resolve()


def parse_unit_status(text: str) -> UnitStatus | None:
    """Parse the output of `systemctl show`. Return None if the unit is missing or masked, or runs something else."""
    values = dict(line.partition("=")[::2] for line in text.splitlines())
    command = _UNIT_COMMAND_PATTERN.search(values.get("ExecStart", ""))
    if values.get("LoadState") != "loaded" or command is None or values.get("User", "") not in ("", "root", "0"):
        return None
    python, state_dir = (argument.replace("$$", "$") for argument in command.groups())
    # The codes are those of waitid(2): 1 for an exit, and 2 or 3 for a signal.
    sign = {"1": 1, "2": -1, "3": -1}.get(values.get("ExecMainCode", ""))
    return UnitStatus(
        python,
        state_dir,
        is_busy=values.get("ActiveState") not in ("inactive", "failed") or values.get("Job", "") not in ("", "0"),
        is_waiting_to_restart=values.get("SubState", "").startswith("auto-restart"),
        pid=int(values.get("ExecMainPID", "0")),
        exit_code=None if sign is None else sign * int(values.get("ExecMainStatus", "0")),
    )


def find_unit(state_dir: Path) -> UnitStatus | None:
    """Return the status of the unit that runs the node in `state_dir`, or None if systemd has no such unit."""
    properties = "LoadState,ActiveState,SubState,Job,User,ExecStart,ExecMainPID,ExecMainCode,ExecMainStatus"
    try:
        unit = parse_unit_status(run_systemctl("show", f"--property={properties}", timeout_s=_QUERY_TIMEOUT_S))
    except OSError:
        return None
    return unit if unit and os.path.realpath(unit.state_dir) == os.path.realpath(state_dir) else None


def run_systemctl(*arguments: str, timeout_s: float | None = None) -> str:
    """Run `systemctl` on the node's unit, and return its output. Raises `OSError` with its message if it fails."""
    return _run_program(
        *format_command("systemctl").split(), "--no-ask-password", *arguments, UNIT_NAME, timeout_s=timeout_s
    )


def format_command(program: str) -> str:
    """Return `systemctl` or `journalctl` with the option that selects this user's units."""
    return program if os.geteuid() == 0 else f"{program} --user"


def is_stopped_at_logout() -> bool:
    """Return True if systemd stops this user's units when their last session ends."""
    if os.geteuid() == 0:
        return False
    try:
        answer = _run_program(
            "loginctl", "show-user", "--property=Linger", str(os.geteuid()), timeout_s=_QUERY_TIMEOUT_S
        )
    except OSError:
        return False
    return answer.strip() == "Linger=no"


def _run_program(*command: str, timeout_s: float | None) -> str:
    import subprocess  # Most commands never need it.

    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="surrogateescape",
            timeout=timeout_s,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise TimeoutError(f"{command[0]} did not answer") from None
    if done.returncode:
        raise OSError(done.stderr.strip().partition("\n")[0] or f"{command[0]} exited with code {done.returncode}")
    return done.stdout
