"""Defines the supervising shell of a process task: a POSIX script that uses only builtins and needs a few hundred
kilobytes of memory.

The agent may die at any time, so a shell collects the exit code. The shell leads the task's session, runs the command
as its child, and survives the signals that are sent to the command's process group. It appends events to the task's
record (descriptor 8), one line per `write`, and `record.py` parses them. The script runs no other program, writes only
the record, and leaks no descriptor to the command.
"""

from __future__ import annotations

from swarm.classes import frozen

SHELL = "/bin/sh"
RECORD_FD = 8
"""The file descriptor through which the script writes the record. dash supports only single-digit descriptors."""
SHIM_NAME = "swarm-task"
PRIVATE_VARIABLE_PREFIX = "SWARM__"
"""The name prefix of the script's private variables."""

# The command runs in a foreground subshell, because POSIX shells permanently ignore SIGINT and SIGQUIT in background
# jobs. Variables are prefixed and unset, because a shell re-exports any name that it imported from the command's
# environment. The file lock limit is -w in dash and busybox, and -x in bash; see `process_tag.py`. The braces around
# `exec` make the shell save descriptor 8 under another number, which is closed automatically if the exec succeeds and
# is still available to the EXIT trap if it fails. (bash as /bin/sh runs no trap in that case, so only the exit code
# shows the failure.)
SUPERVISOR_SCRIPT = """\
exec 9>&2 2>/dev/null
trap : $1
trap 'printf "signaled\\n" >&8' HUP INT TERM
cd /
ulimit -S -w "$5" 2>/dev/null || ulimit -S -x "$5" 2>/dev/null
[ -z "$6" ] || ulimit -S -n "$6"
read -r SWARM__LINE </proc/$$/stat
printf 'shell %s\\n' "$SWARM__LINE" >&8
(
  trap 'printf "failed %s\\n" "$?" >&8' EXIT
  exec 2>&9
  cd -- "$2" || exit 126
  SWARM__KEEP=$3 SWARM__LEFT=$4
  shift 6
  while [ "$SWARM__LEFT" -gt 0 ]; do
    echo 0 >"$1" || exit 126
    shift
    SWARM__LEFT=$((SWARM__LEFT - 1))
  done
  read -r SWARM__LINE </proc/self/stat
  printf 'child %s\\n' "$SWARM__LINE" >&8
  [ -z "$SWARM__KEEP" ] || exec "$@" 9>&-
  unset SWARM__LINE SWARM__LEFT SWARM__KEEP
  { exec "$@"; } 8>&- 9>&-
)
printf 'exit %s\\n' "$?" >&8
"""

# Runs in a health check's process, before the check itself. Only root may join cgroups, so the user is switched
# afterward; a failure to switch is reported on descriptor 8.
JOIN_CGROUPS_SCRIPT = """\
SWARM__LEFT=$1
shift
while [ "$SWARM__LEFT" -gt 0 ]; do
  echo 0 >"$1" || exit 126
  shift
  SWARM__LEFT=$((SWARM__LEFT - 1))
done
unset SWARM__LEFT
exec "$@" 8>&2
"""

# Runs between the shell and the command if the command has a different user, since no portable shell builtin can switch
# users. Python ignores two signals by default, and the command must not inherit that.
SWITCH_USER_SCRIPT = f"""\
import os, signal, sys
user, group, groups, program = sys.argv[1:5]
try:
    os.set_inheritable({RECORD_FD}, False)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    os.setgroups([int(number) for number in groups.split(",") if number])
    os.setgid(int(group))
    os.setuid(int(user))
    os.execv(program, sys.argv[4:])
except OSError as error:
    code = 127 if error.errno == 2 else 126
    os.write({RECORD_FD}, f"failed {{code}} {{error.strerror}}\\n".encode())
    sys.exit(code)
"""


@frozen
class ShimParameters:
    """The parameters of the supervising shell: working directory, limits, and the command, with its program path
    already resolved.
    """

    command: tuple[str, ...]
    directory: str
    badge: int = 1
    """The task's process tag. See `process_tag.py`."""
    open_files: int = 0
    """The soft limit on open files. 0 leaves it unchanged."""
    control_groups: tuple[str, ...] = ()
    """The `cgroup.procs` files of the cgroups that the command joins before it starts."""
    switch_user: tuple[str, ...] = ()
    """The command prefix that switches to the task's user. If empty, the command runs as the shell's user."""

    def build_command_line(self, signals: tuple[int, ...]) -> tuple[str, ...]:
        """Return the shell's full command line. The shell traps `signals` so that it survives them."""
        numbers = " ".join(map(str, signals))
        keep = "1" if self.switch_user else ""
        head = (
            SHELL,
            "-c",
            SUPERVISOR_SCRIPT,
            SHIM_NAME,
            numbers,
            self.directory,
            keep,
            str(len(self.control_groups)),
            str(self.badge),
            str(self.open_files or ""),
        )
        return (*head, *self.control_groups, *self.switch_user, *self.command)


def is_supervisor(command_line: bytes) -> bool:
    """Return True if a NUL-separated command line belongs to a supervising shell of any version."""
    return command_line.split(b"\0")[3:4] == [SHIM_NAME.encode()]


def is_before_exec(command_line: bytes) -> bool:
    """Return True if a child process has not executed the task's command yet. In that case, its NUL-separated command
    line is still that of the supervising shell or of the helper that switches users.
    """
    return SUPERVISOR_SCRIPT.encode() in command_line or SWITCH_USER_SCRIPT.encode() in command_line
