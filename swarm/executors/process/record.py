"""Parses a process task's record, the lifecycle log that its supervising shell and the agent write. Pure.

Only complete lines are appended to the file, so a torn last line is treated as not written. The lines are:

    boot <boot id>            written by the agent before the shell starts
    stop <signal> <grace_s>   written by the agent: how to stop the task
    shell <stat line>         the shell's /proc/PID/stat line
    child <stat line>         the command's stat line, just before its exec
    failed <code> [text]      the command could not be executed
    memory <bytes>            written by the agent: a limit that it enforces itself, without a cgroup
    exceeded                  the task is being killed for exceeding that limit
    halted                    the task is being stopped because its node is shutting down
    signaled                  the shell received SIGHUP, SIGINT or SIGTERM too, as all processes do at shutdown
    exit <code>               the command exited; the file's modification time says when
"""

from __future__ import annotations

import signal

from swarm.classes import frozen
from swarm.executors.base import OUT_OF_MEMORY, Exit
from swarm.model.specs import STOP_GRACE_S
from swarm.ports.system.processes import ProcessId, parse_stat

HALTED_EXIT = Exit(None, "the task was stopped because its node went down", is_interrupted=True)
EXIT_CODE_NOT_FOUND = 127
EXIT_CODE_NOT_EXECUTABLE = 126
_NUMBER_DIGITS_MAX = 19
"""The maximum number of digits in a 64-bit number. A corrupt line may contain any number of digits."""
_OVERWRITABLE_RECORD_KEYS = ("boot", "shell", "child")
"""The keys whose last occurrence wins, because they are written again when a corrupt record is repaired."""


@frozen
class TaskRecord:
    """The lifecycle state of a process task, as parsed from its record file."""

    boot: str = ""
    shell: ProcessId | None = None
    child: ProcessId | None = None
    failure: str = ""
    """A human-readable reason why the command could not be executed, or an empty string."""
    exit_code: int | None = None
    stop_signal: int = signal.SIGTERM
    stop_grace_s: float = STOP_GRACE_S
    memory_bytes: int = 0
    """The memory limit in bytes if the node has to enforce it without a cgroup, otherwise 0."""
    has_exceeded: bool = False
    was_halted: bool = False
    """True if the task was stopped because its node shut down, so its exit code does not indicate whether it succeeded."""
    was_signaled: bool = False
    """True if a signal to stop reached not only the command but also its shell. The task may have sent it to itself."""

    @property
    def was_started(self) -> bool:
        """True if a supervising shell was ever started for the task. A restart in place begins a new record."""
        return self.shell is not None or self.exit_code is not None

    @property
    def has_shell_identity(self) -> bool:
        """True if the record identifies the supervising shell and the system boot during which it was started. False if
        no shell was started or the record is corrupt.
        """
        return bool(self.boot) and self.shell is not None

    def get_shell_for_boot(self, boot: str) -> ProcessId | None:
        """Return the supervising shell if it was started during the system boot with ID `boot`, otherwise None. A shell
        from an earlier boot cannot still be running, and its PID is no longer valid.
        """
        return self.shell if self.boot == boot else None

    def compute_exit_status(self, boot: str) -> Exit:
        """Return the exit status of a task whose shell is no longer running. `boot` is the current boot ID."""
        if self.was_halted or (self.was_signaled and self.boot != boot):
            return HALTED_EXIT
        if self.has_exceeded:
            return Exit(self.exit_code, OUT_OF_MEMORY, is_out_of_memory=True)
        if self.exit_code is not None:
            return Exit(self.exit_code, self.failure or describe_exit(self.exit_code))
        if not self.was_started:
            return Exit(None, "the task was never started, or its record on this node was lost")
        if self.boot != boot:
            return Exit(None, "the host was restarted", is_interrupted=True)
        return Exit(None, "the task's supervising shell was killed, so the exit code is not known")


def parse_record(data: bytes) -> TaskRecord:
    """Parse the contents of a record file, ignoring lines that are torn or come from a newer version."""
    values: dict[str, str] = {}
    for line in data.decode("utf-8", "replace").split("\n")[:-1]:
        key, _, value = line.partition(" ")
        if key in ("halted", "exceeded", "signaled") and "exit" in values:
            continue  # the task had already exited on its own
        if key in _OVERWRITABLE_RECORD_KEYS or key not in values:
            values[key] = value
    stop_signal, stop_grace_s = _parse_stop_line(values.get("stop", ""))
    return TaskRecord(
        boot=values.get("boot", ""),
        shell=_parse_process_id(values.get("shell", "")),
        child=_parse_process_id(values.get("child", "")),
        failure=_parse_exec_failure(values["failed"]) if "failed" in values else "",
        exit_code=_parse_number(values.get("exit", "")),
        stop_signal=stop_signal,
        stop_grace_s=stop_grace_s,
        memory_bytes=_parse_number(values.get("memory", "")) or 0,
        has_exceeded="exceeded" in values,
        was_halted="halted" in values,
        was_signaled="signaled" in values,
    )


def describe_exit(code: int) -> str:
    """Return the special meaning of an exit code, or an empty string if it has none."""
    if code == EXIT_CODE_NOT_FOUND:
        return "a command was not found"
    if code == EXIT_CODE_NOT_EXECUTABLE:
        return "a command could not be executed"
    if code == 128 + 9:
        return "killed (SIGKILL)"
    return ""


def _parse_exec_failure(value: str) -> str:
    code, _, text = value.partition(" ")
    if text:
        return text
    if code == str(EXIT_CODE_NOT_FOUND):
        return "the program was not found, or the interpreter in its #! line was not found"
    return "the file is not an executable program, or permission was denied"


def _parse_number(text: str) -> int | None:
    return int(text) if text.isdecimal() and len(text) <= _NUMBER_DIGITS_MAX else None


def _parse_stop_line(value: str) -> tuple[int, float]:
    number, _, grace = value.partition(" ")
    try:
        return int(number), float(grace)
    except ValueError:  # older versions did not write this line
        return signal.SIGTERM, STOP_GRACE_S


def _parse_process_id(text: str) -> ProcessId | None:
    try:
        return parse_stat(text).id
    except ValueError:
        return None
