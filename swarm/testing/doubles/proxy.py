"""An in-memory HTTP proxy. Like HAProxy and its memory-backed files, it outlives the daemon but not a reboot."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import trio
from attrs import define, evolve, field

from swarm.plan.ingress.access_log import LogChunk
from swarm.plan.ingress.proxy_state import ProxyState, RouteCounters
from swarm.ports.ingress.proxy import ProxyError


@define(eq=False)
class MemoryProxy:
    """An in-memory `ports.ingress.proxy.Proxy`."""

    files: ProxyState | None = None
    """The state in the proxy's files, including the private keys, or None if the host has no such files."""
    is_running: bool = False
    start_error: str = ""
    """The reason why the proxy cannot start, such as a missing program. A running proxy is not affected."""
    refused: dict[str, str] = field(factory=dict)
    """The reason why the proxy refuses a host's certificate, by host."""
    counters: tuple[RouteCounters, ...] = ()
    log: bytes = b""
    """The content of the access log."""
    work_s: float = 0.0
    """Virtual seconds that a change takes."""
    has_new_binary: bool = False
    """Whether the program was replaced after the proxy had started."""
    starts: int = 0
    reloads: int = 0
    """The number of attempts to switch to a replaced program."""
    on_change: Callable[[], None] = lambda: None
    """A callback that runs after the daemon has changed or removed `files`."""
    _exited: trio.Event = field(factory=trio.Event, init=False)

    @property
    def served(self) -> ProxyState | None:
        """The state that clients see, or None if the proxy is not running."""
        return self.files if self.is_running else None

    def crash(self) -> None:
        """End the proxy's process. Its files remain."""
        self.is_running = False
        self._exited.set()

    def power_off(self) -> None:
        """End the proxy's process and lose its files."""
        self.crash()
        self.files = None

    async def restore(self) -> bool:
        await trio.sleep(self.work_s)
        if self.files is not None:
            self._start()
        return self.files is not None

    async def apply(self, state: ProxyState) -> Mapping[str, str]:
        await trio.sleep(self.work_s)
        self._start()
        if self.has_new_binary:  # The old process keeps serving if the new one cannot start.
            self.reloads += 1
            self.has_new_binary = bool(self.start_error)
        accepted = {host: each for host, each in state.certificates.items() if host not in self.refused}
        self.files = evolve(state, certificates=accepted)
        self.on_change()
        return {host: reason for host, reason in self.refused.items() if host in state.certificates}

    async def wait_for_exit(self) -> None:
        await trio.lowlevel.checkpoint()
        while self.is_running:
            await self._exited.wait()

    async def read_counters(self) -> tuple[RouteCounters, ...]:
        await trio.lowlevel.checkpoint()
        return self.counters if self.is_running else ()

    async def read_log(self, offset: int) -> LogChunk:
        await trio.lowlevel.checkpoint()
        return LogChunk(self.log[offset:], len(self.log))

    def is_binary_replaced(self) -> bool:
        return self.is_running and self.has_new_binary

    async def stop(self) -> None:
        await trio.sleep(self.work_s)
        self.power_off()
        self.on_change()

    def _start(self) -> None:
        if self.is_running:
            return
        if self.start_error:
            raise ProxyError(self.start_error)
        self.is_running, self.has_new_binary, self._exited = True, False, trio.Event()
        self.starts += 1
