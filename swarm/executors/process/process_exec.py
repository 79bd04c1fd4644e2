"""Programs beside a process task: with its user, directory, variables, limits and secrets.

They join the task's control groups and carry its variable, so they count as its processes and end with it.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping
from posixpath import normpath

from attrs import define, evolve

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.exec import Copy, FileStat, Lending, Output, Program
from swarm.executors.process.launch import prepare_beside
from swarm.executors.process.shim import SHELL
from swarm.model.specs import ProcessSpec
from swarm.ports.storage import disk
from swarm.ports.system import processes
from swarm.ports.system.sessions import Session, open_session

TERMINAL_KIND = "TERM=xterm"
"""Docker's, too."""
# The first terminal that a session's leader opens becomes its own. Only root may join groups, so the user is switched later.
SCRIPT = """\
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
class ProgramBeside:
    """A `RunningProgram` beside a process task."""

    _session: Session

    async def run(self, output: Output) -> int:
        return await self._session.run(output)

    def lend(self, offer: Lending) -> bytes | None:
        return b"" if self._session.lend(offer) else None

    async def send(self, data: bytes) -> None:
        await self._session.send(data)

    async def send_end(self) -> None:
        await self._session.send_end()

    async def resize(self, rows: int, columns: int) -> None:
        self._session.resize(rows, columns)

    async def signal(self, name: str) -> None:
        processes.signal_group(self._session.leader, processes.signal_number(name))

    async def aclose(self) -> None:
        await self._session.aclose()


@define(eq=False)
class Neighbourhood:
    """Starts programs beside one task. `spec` is the task's, with its placeholders expanded."""

    workload: Workload
    spec: ProcessSpec
    env: Mapping[str, str]
    """The node's own environment."""
    scratch: str
    groups: Callable[[], tuple[str, ...]]
    """The files through which a process joins the task's control groups."""
    open_files: int = 0

    def run(self, program: Program) -> ProgramBeside:
        if program.privileged:
            raise ExecutorError("a plain process has no container to get out of: `--user root` gives all that there is")
        terminal = (TERMINAL_KIND,) if program.has_terminal else ()
        spec = evolve(
            self.spec,
            user=program.user or self.spec.user,
            dir=program.dir or self.spec.dir,
            env=(*terminal, *self.spec.env, *program.env),
        )
        if any("\0" in text for text in (*program.command, *spec.env, spec.dir, spec.user)):
            raise ExecutorError("no command or variable can hold a NUL character")
        beside = prepare_beside(self.workload, spec, self.env, self.scratch, program.command)
        groups = self.groups()
        limits = str(self.open_files or ""), beside.directory, str(len(groups)), *groups

        def arguments(terminal: str) -> tuple[str, ...]:
            return (SHELL, "-c", SCRIPT, SHELL, terminal, *limits, *beside.command)

        size = (program.rows, program.columns) if program.has_terminal else None
        try:
            session = open_session(arguments, beside.env, size=size, has_input=program.has_input, owner=beside.user_id)
        except OSError as error:
            if error.errno == errno.E2BIG:
                raise ExecutorError("its arguments and environment are longer than this machine allows") from None
            raise TemporaryError(f"cannot start a process: {error.strerror}") from None
        return ProgramBeside(session)

    def copy(self, copy: Copy) -> ProgramBeside:
        """Read or write files with `tar`."""
        path = self._place(copy.path)
        if copy.is_written:
            owners = () if copy.keeps_owners else ("-o",)
            return self.run(Program(("tar", "-C", path, "-xf", "-", *owners), has_input=True))
        directory, _, name = path.rpartition("/")
        return self.run(Program(("tar", "-C", directory or "/", "-cf", "-", "--", name or ".")))

    def file_stat(self, path: str) -> FileStat | None:
        place = self._place(path)
        found = disk.facts(place)
        return None if found is None else FileStat(place.rpartition("/")[2], disk.is_directory(place))

    def _place(self, path: str) -> str:
        return normpath(f"{self.spec.dir or self.scratch}/{path}" if not path.startswith("/") else path)
