"""Defines a simulated task: the script that it follows, and its state in virtual time."""

from __future__ import annotations

from math import inf

import trio
from attrs import define, field

from swarm.classes import frozen
from swarm.executors.base import Exit, LogLine, Workload
from swarm.model.objects import TaskAddress
from swarm.model.volumes.contents import DirectoryContent


@frozen
class TaskScript:
    """The scripted behavior of a simulated task. All times are in virtual seconds."""

    prepare_s: float = 0.0
    start_s: float = 0.0
    runs_s: float | None = None
    """Seconds that the task runs before exiting, or None to run until it is stopped."""
    exit_code: int = 0
    is_out_of_memory: bool = field(default=False, kw_only=True)
    """Whether the exit after `runs_s` is a kill for lack of memory."""
    stop_s: float | None = 0.0
    """Seconds that the task takes to exit after the stop signal, or None to ignore the signal."""
    out: tuple[str, ...] = ()
    err: tuple[str, ...] = ()
    prepare_error: str = ""
    start_error: str = ""
    temporary_errors: int = 0
    """The number of initial calls to `prepare` and `start` that fail with a retryable error."""
    healthy_s: float = 0.0
    """Seconds until the health check passes. Applies only to services that have a health check."""
    unhealthy_s: float | None = None
    """Seconds until the task becomes unhealthy, or None for never. Applies only to services that have a health check."""
    recovers_s: float | None = field(default=None, kw_only=True)
    """Seconds from the task's start until it is healthy again after `unhealthy_s`, or None for never."""
    listens_s: float | None = field(default=0.0, kw_only=True)
    """Seconds until the task accepts connections, or None for never, as when it listens only on loopback."""
    stops_listening_s: float | None = field(default=None, kw_only=True)
    """Seconds until the task closes its ports while it keeps running, or None for never."""
    ports: frozenset[int] | None = field(default=None, kw_only=True)
    """The ports on which the task listens, or None for all."""
    responds: bool = field(default=True, kw_only=True)
    """Whether the task answers the requests that it accepts."""
    ready_s: float | None = field(default=0.0, kw_only=True)
    """Seconds until a member's `ready` command passes, or None for never."""
    database_directory: str = field(default="", kw_only=True)
    """The directory in which the image makes a server keep its database, whatever the spec says."""
    database_content: DirectoryContent | None = field(default=None, kw_only=True)
    """The kind of that database, if the spec does not show it. With FILES, `database_directory` is a SQLite file."""
    moves_database: bool = field(default=False, kw_only=True)
    """Whether `database_directory` is not where the slot's database is, so that the node is right to stop the task."""


@define
class SimulatedTask:
    """A task on a simulated host, which may be prepared, running or exited."""

    workload: Workload
    script: TaskScript
    pid: int
    temporary_errors_left: int
    is_prepared: bool = False
    started_at: float | None = None
    ends_at: float | None = None
    """The trio time at which the task exits, if known. It is in the future while the task is running."""
    exit: Exit = field(default=Exit(None, "the task was never started"))
    files: dict[str, bytes] = field(factory=dict, repr=False)
    """The secrets and configs that the task found when it was last prepared or started, by relative path."""
    addresses: tuple[TaskAddress, ...] = ()
    """The task's addresses on the cluster's networks."""
    lines: list[LogLine] = field(factory=list)
    changed: trio.Event = field(factory=trio.Event)
    leased_until: float = inf
    """The time at which the task's lease expires. The host then kills the task, regardless of the daemon's state. Each
    renewal extends the lease.
    """
    signaled_at: float = field(default=inf, kw_only=True)
    """The time at which the host sends the stop signal, because the lease is about to expire."""
    published_at: str = field(default="", kw_only=True)
    """The address at which the host reaches the task's container. Empty for a process, which uses the host's addresses."""
    is_behind: bool = field(default=False, kw_only=True)
    """Whether a member's `ready` command fails, whatever its script says."""

    @property
    def has_caught_up(self) -> bool:
        if self.started_at is None or self.script.ready_s is None or self.is_behind:
            return False
        return self.is_running and trio.current_time() >= self.started_at + self.script.ready_s

    @property
    def exit_time(self) -> float:
        """The time at which the task exits or its lease expires, or infinity if neither is known."""
        return min(inf if self.ends_at is None else self.ends_at, self.lease_exit_time)

    @property
    def lease_exit_time(self) -> float:
        """The time at which the task exits if its lease is not renewed."""
        return min(self.leased_until, self.signaled_at + (inf if self.script.stop_s is None else self.script.stop_s))

    @property
    def is_running(self) -> bool:
        return self.started_at is not None and self.exit_time > trio.current_time()

    @property
    def unhealthy_span(self) -> tuple[float, float]:
        """The trio times at which the task becomes unhealthy and recovers. Infinity stands for never."""
        script = self.script
        if self.started_at is None or script.unhealthy_s is None:
            return inf, inf
        return (
            self.started_at + script.unhealthy_s,
            inf if script.recovers_s is None else self.started_at + script.recovers_s,
        )

    @property
    def is_unhealthy(self) -> bool:
        since, until = self.unhealthy_span
        return since <= trio.current_time() < until

    def is_listening(self, port: int) -> bool:
        """Return whether the task accepts a connection on the port now."""
        script = self.script
        if self.started_at is None or not self.is_running or script.listens_s is None:
            return False
        closes_s = inf if script.stops_listening_s is None else script.stops_listening_s
        is_open = self.started_at + script.listens_s <= trio.current_time() < self.started_at + closes_s
        return is_open and (script.ports is None or port in script.ports)

    def schedule_exit(self, at: float, exit: Exit) -> None:
        """Make the task exit at this time, unless it is already due to exit earlier."""
        if self.ends_at is None or at < self.ends_at:
            self.ends_at = at
            self.exit = exit
            self.notify_changed()

    def notify_changed(self) -> None:
        """Wake everything that is waiting for the task to change."""
        self.changed.set()
        self.changed = trio.Event()

    async def wait_for_exit(self) -> None:
        """Wait until the task has exited. Return at once if it never started."""
        await trio.lowlevel.checkpoint()
        while self.started_at is not None and self.is_running:
            changed = self.changed
            with trio.move_on_at(self.exit_time):
                await changed.wait()
        # The lease expired before the scripted exit, so the task was stopped or killed.
        if self.started_at is not None and self.lease_exit_time < (inf if self.ends_at is None else self.ends_at):
            self.ends_at = self.lease_exit_time
            self.exit = Exit(0) if self.ends_at < self.leased_until else Exit(137, "killed (SIGKILL)")
