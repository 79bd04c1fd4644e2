"""A simulated task: the script that it follows, and its state in virtual time."""

from __future__ import annotations

from math import inf

import trio
from attrs import define, field, frozen

from swarm.executors.base import Exit, LogLine, Workload
from swarm.model.objects import TaskAddress


@frozen
class Script:
    """What a task does. Times are in virtual seconds."""

    prepare_s: float = 0.0
    start_s: float = 0.0
    runs_s: float | None = None
    """None: runs until it is stopped."""
    exit_code: int = 0
    stop_s: float | None = 0.0
    """Seconds to react to the stop signal. None: ignores it."""
    out: tuple[str, ...] = ()
    err: tuple[str, ...] = ()
    prepare_error: str = ""
    start_error: str = ""
    temporary_errors: int = 0
    """Number of calls of prepare and start that fail first, with errors that allow a retry."""
    healthy_s: float = 0.0
    """Seconds until the health check succeeds. Only for services that have one, like the next field."""
    unhealthy_s: float | None = None
    """Seconds until the health check has failed too often. None: never."""


@define
class SimulatedTask:
    """A task on a simulated machine: prepared, running or ended."""

    workload: Workload
    script: Script
    pid: int
    temporary_errors_left: int
    is_prepared: bool = False
    started_at: float | None = None
    ends_at: float | None = None
    """In trio's time. Lies in the future while the task runs."""
    exit: Exit = field(default=Exit(None, "it was never started"))
    files: dict[str, bytes] = field(factory=dict, repr=False)
    """Secrets and configs that the task found when it was last prepared or started, by relative path."""
    addresses: tuple[TaskAddress, ...] = ()
    """Addresses on the cluster's networks."""
    lines: list[LogLine] = field(factory=list)
    changed: trio.Event = field(factory=trio.Event)
    leased_until: float = inf
    """When the machine kills it, whatever its daemon does. Moves with each renewal."""

    @property
    def over_at(self) -> float:
        """When it ends, as far as that is known."""
        return min(inf if self.ends_at is None else self.ends_at, self.leased_until)

    @property
    def is_running(self) -> bool:
        return self.started_at is not None and self.over_at > trio.current_time()

    def end_by(self, at: float, exit: Exit) -> None:
        """End the task at this time, unless it ends earlier."""
        if self.ends_at is None or at < self.ends_at:
            self.ends_at = at
            self.exit = exit
            self.change()

    def change(self) -> None:
        """Wake everything that waits for a change of the task."""
        self.changed.set()
        self.changed = trio.Event()

    async def end(self) -> None:
        """Wait until the task has ended. Returns at once if it never started."""
        await trio.lowlevel.checkpoint()
        while self.started_at is not None and self.is_running:
            changed = self.changed
            with trio.move_on_at(self.over_at):
                await changed.wait()
        if self.started_at is not None and self.leased_until < (inf if self.ends_at is None else self.ends_at):
            self.ends_at, self.exit = self.leased_until, Exit(137, "killed (SIGKILL)")
