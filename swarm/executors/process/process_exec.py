"""Runs exec processes alongside a process task, with its user, directory, environment, limits, and secrets.

They join the task's cgroups and carry its ID in their environment, so they are treated as the task's processes and are
killed with it.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Callable, Mapping
from posixpath import normpath

from attrs import define, evolve

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.exec import (
    DescriptorOffer,
    ExecOutputCallback,
    ExecSpec,
    FileCopySpec,
    FileStat,
    format_device_refusal,
)
from swarm.executors.process.launch import prepare_exec
from swarm.executors.process.shim import SHELL
from swarm.model.specs import ProcessSpec
from swarm.model.text.quote import truncate_input
from swarm.ports.storage import disk
from swarm.ports.system import processes
from swarm.ports.system.sessions import ProcessSession, open_session

DEFAULT_TERM_ENTRY = "TERM=xterm"
"""The TERM setting for exec processes that have a terminal. Docker uses the same value."""
_DESCRIPTOR_PATH_PATTERN = re.compile(r"/(dev|proc/[^/]+)/fd/\d+")
# The first terminal that a session leader opens becomes its controlling terminal. Only root may join cgroups, so the
# user is switched afterward.
EXEC_SCRIPT = """\
[ -z "$1" ] || exec <>"$1" >&0 2>&1
[ -z "$2" ] || ulimit -S -n "$2"
cd -- "$3" || exit 126
SWARM__LEFT=$4
shift 4
while [ "$SWARM__LEFT" -gt 0 ]; do
  echo 0 >"$1" || exit 126
  shift
  SWARM__LEFT=$((SWARM__LEFT - 1))
done
unset SWARM__LEFT
exec "$@"
"""


@define(eq=False)
class HostExecProcess:
    """An exec process that runs alongside a process task. Implements `ExecProcess`."""

    _session: ProcessSession

    async def run(self, output: ExecOutputCallback) -> int:
        return await self._session.run(output)

    def lend(self, offer: DescriptorOffer) -> bytes | None:
        return b"" if self._session.hand_over_terminal(offer) else None

    async def send(self, data: bytes) -> None:
        await self._session.send(data)

    async def send_end(self) -> None:
        await self._session.close_input()

    async def resize(self, rows: int, columns: int) -> None:
        self._session.resize(rows, columns)

    async def signal(self, name: str) -> None:
        processes.signal_group(self._session.leader, processes.parse_signal(name))

    async def aclose(self) -> None:
        await self._session.aclose()


@define(eq=False)
class ProcessExecRunner:
    """Starts exec processes alongside one task. `spec` is the task's spec with its placeholders expanded."""

    workload: Workload
    spec: ProcessSpec
    env: Mapping[str, str]
    """The environment variables of the node's daemon."""
    scratch: str
    groups: Callable[[], tuple[str, ...]]
    """A function that returns the `cgroup.procs` files through which a process joins the task's cgroups."""
    open_files: int = 0

    def run(self, program: ExecSpec) -> HostExecProcess:
        if program.privileged:
            raise ExecutorError("--privileged applies only to containers; for a process task, use `--user root`")
        terminal = (DEFAULT_TERM_ENTRY,) if program.has_terminal else ()
        spec = evolve(
            self.spec,
            user=program.user or self.spec.user,
            dir=program.dir or self.spec.dir,
            env=(*terminal, *self.spec.env, *program.env),
        )
        if any("\0" in text for text in (*program.command, *spec.env, spec.dir, spec.user)):
            raise ExecutorError("commands and environment variables cannot contain NUL characters")
        parameters = prepare_exec(self.workload, spec, self.env, self.scratch, program.command)
        groups = self.groups()
        limits = str(self.open_files or ""), parameters.directory, str(len(groups)), *groups

        def build_arguments(terminal: str) -> tuple[str, ...]:
            return (SHELL, "-c", EXEC_SCRIPT, SHELL, terminal, *limits, *parameters.command)

        size = (program.rows, program.columns) if program.has_terminal else None
        try:
            session = open_session(
                build_arguments, parameters.env, size=size, has_input=program.has_input, owner=parameters.user_id
            )
        except OSError as error:
            if error.errno == errno.E2BIG:
                raise ExecutorError("the command's arguments and environment exceed this host's size limit") from None
            raise TemporaryError(f"cannot start a process: {error.strerror}") from None
        return HostExecProcess(session)

    def copy(self, copy: FileCopySpec) -> HostExecProcess:
        """Start `tar` to read or write the task's files."""
        path = self._resolve_path(copy.path)
        if copy.is_written:
            owners = () if copy.keeps_owners else ("-o",)
            # Without `-p`, `tar` applies the umask unless the task runs as root.
            return self.run(ExecSpec(("tar", "-C", path, "-xpf", "-", *owners), has_input=True))
        directory, _, name = path.rpartition("/")
        if copy.path.rstrip("/").rpartition("/")[2] == ".":
            directory, name = path, "."
        elif copy.path.endswith("/") and disk.read_link_target(path):
            name += "/."  # `tar` ignores a trailing slash
        return self.run(ExecSpec(("tar", "-C", directory or "/", "-cf", "-", "--", name or ".")))

    def file_stat(self, path: str) -> FileStat | None:
        host_path = self._resolve_path(path)
        if not disk.has_entry(host_path):
            return None
        name, link = host_path.rpartition("/")[2], disk.read_link_target(host_path)
        # `/dev/stdout` leads to a descriptor path, which here would resolve to a file of the daemon instead of the task.
        if disk.is_device(host_path) or _DESCRIPTOR_PATH_PATTERN.fullmatch(host_path):
            raise ExecutorError(format_device_refusal(truncate_input(path)))
        return FileStat(name, disk.is_directory(host_path), link)

    def _resolve_path(self, path: str) -> str:
        return normpath(f"{self.spec.dir or self.scratch}/{path}" if not path.startswith("/") else path)
