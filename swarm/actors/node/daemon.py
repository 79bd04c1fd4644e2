"""Sets up the daemon process: system ports, logging, signal handling and garbage collector tuning.

`run_daemon` raises `SwarmError` for any failure that a user can cause. A bug propagates unchanged, with its traceback.
"""

from __future__ import annotations

import gc
import logging
import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from swarm.actors.context import NodeConfig
from swarm.actors.node.lifecycle import StartCallbacks, run_node
from swarm.actors.node.lifecycle_state import ExitReason
from swarm.actors.node.survivors import adopt_survivors
from swarm.actors.node.system_ports import SystemPorts
from swarm.ports import oom, service_manager
from swarm.ports.clock import read_thread_cpu_s
from swarm.ports.network.engine_net import strip_own_docker_host
from swarm.ports.network.host_names import ThreadRetryingResolver
from swarm.ports.network.kernel_cache import cache_kernel_answers
from swarm.ports.network.net import DialError
from swarm.ports.storage.daemon_log import rotate_log
from swarm.ports.storage.paths import CONTAINERS_SOCKET, DOCKER_SOCKET_NAME, SOCKET_NAME, default_state_dir
from swarm.ports.system.machine import raise_open_files_limit
from swarm.ports.system.memory import discard_generated_source, lock_code_pages, release_free_pages
from swarm.runtime.errors import ActorFailed, ErrorCode, SwarmError
from swarm.wire.messages.node import NodeStatusView

GC_THRESHOLDS = (2_000, 2, 50_000)
"""The garbage collector's thresholds, as for `gc.set_threshold`. The first value is the number of allocations between
collections. Each later value is the number of collections of one generation that triggers a collection of the next
older generation.

A collection stalls every actor, and most objects here are long-lived, acyclic data. A collection takes 0.15 us per
object in the generation: about 1 ms for the youngest, 3 ms for the middle one, and half a second for the oldest on a
leader with 5,000 nodes and 100,000 tasks. So the middle generation is collected often, and the oldest rarely.
"""
GC_BUSY_INTERVAL_S = 0.05
"""Seconds between garbage collections in `collect_young_generations` while the process is producing a lot of garbage."""
GC_IDLE_INTERVAL_S = 0.5
GC_BUSY_THRESHOLD_S = 0.001
"""The duration, in seconds, at which a garbage collection is considered busy, meaning that it had many objects to process."""
GC_FULL_CHECK_INTERVAL_S = 10.0
GC_FULL_GROWTH_RATIO = 1.03
"""The factor by which the heap must grow before the next full collection. That growth is about 2 MB on a small node."""
GC_FULL_REST_FACTOR = 500
"""The minimum wait after a full collection, as a multiple of the CPU time that the collection took."""
GC_FULL_HEAP_BLOCKS_MAX = 1_500_000
"""The largest heap whose growth triggers a full collection. Larger heaps are left to `GC_THRESHOLDS`.

At 0.2 us per block, this limits the pause to one Raft heartbeat interval. The pause of a leader with thousands of nodes
would approach the election timeout.
"""

THREAD_SWITCH_INTERVAL_S = 0.0005
"""The maximum time for which the event loop's thread may keep the log writer thread waiting.

With Python's default of 5 ms, a commit under load takes twice as long (measured p50: 32 ms instead of 17 ms).
"""

LOG_CHECK_INTERVAL_S = 5.0
"""Seconds between checks of the log file's size."""
CODE_LOCK_INTERVAL_S = 60.0
"""Seconds between searches for libraries that were loaded late, as at a promotion."""
STDERR_FD = 2
PINGS_PER_WATCHDOG_TIMEOUT = 4

StartupNotifier = Callable[[dict[str, str]], None]


async def collect_young_generations() -> None:
    """Collect the two younger object generations periodically.

    Python triggers a collection on allocations minus deallocations. Where new objects replace old ones, as in the
    store, it would let hundreds of thousands accumulate and then collect them in one long pause.
    """
    while True:
        started_at = trio.current_time()
        gc.collect(1)
        await trio.sleep(
            GC_BUSY_INTERVAL_S if trio.current_time() - started_at >= GC_BUSY_THRESHOLD_S else GC_IDLE_INTERVAL_S
        )


async def collect_oldest_generation() -> None:
    """Run a full collection whenever the heap has grown, unless it is so large that the pause would disturb Raft.

    A task's actor and controller form reference cycles, and live long enough to reach the oldest generation. With
    `GC_THRESHOLDS` alone, the cycles of finished tasks would accumulate for hours.
    """
    live_blocks = sys.getallocatedblocks()
    while True:
        await trio.sleep(GC_FULL_CHECK_INTERVAL_S)
        blocks = sys.getallocatedblocks()
        live_blocks = min(live_blocks, blocks)
        if live_blocks * GC_FULL_GROWTH_RATIO < blocks <= GC_FULL_HEAP_BLOCKS_MAX:
            cpu_before_s = read_thread_cpu_s()
            gc.collect()
            release_free_pages()
            live_blocks = sys.getallocatedblocks()
            await trio.sleep((read_thread_cpu_s() - cpu_before_s) * GC_FULL_REST_FACTOR)


def run_daemon(config: NodeConfig, log_level: str, notify: StartupNotifier) -> None:
    """Run a node in this process until the node is stopped. `notify` receives updates on what the node is waiting for,
    and a notification when the node is ready.
    """
    discard_generated_source()
    _set_up_logging(log_level)
    oom.protect_self()
    own_sockets = [
        config.docker_socket or "",
        *(str(config.state_dir / name) for name in (DOCKER_SOCKET_NAME, CONTAINERS_SOCKET)),
    ]
    ports = SystemPorts(raise_open_files_limit(), strip_own_docker_host(os.environ, own_sockets))
    gc.set_threshold(*GC_THRESHOLDS)
    sys.setswitchinterval(THREAD_SWITCH_INTERVAL_S)

    def on_ready(status: NodeStatusView, is_new_cluster: bool) -> None:
        gc.collect()
        gc.freeze()
        notify(
            {
                "ready": status.node_id,
                "hostname": status.hostname,
                "role": status.role,
                "new_cluster": "yes" if is_new_cluster else "",
                "autolock": "yes" if is_new_cluster and config.new_cluster.autolock else "",
                "socket_hint": _format_socket_hint(Path(status.state_dir)),
            }
        )

    started = trio.Event()

    def on_started() -> None:
        service_manager.notify_ready()
        started.set()

    def on_idle(report: dict[str, str]) -> None:
        on_started()
        notify(report)

    callbacks = StartCallbacks(
        waiting=lambda text: notify({"waiting": text}),
        ready=on_ready,
        late=lambda state: notify({"late": state}),
        standby=lambda socket: on_idle({"standby": socket}),
        locked=lambda: on_idle({"locked": _format_socket_hint(config.state_dir)}),
        serving=on_started,
    )
    try:
        with _unwrap_single_error(), cache_kernel_answers():
            end = trio.run(_run_until_signal, config, ports, callbacks, started, strict_exception_groups=True)
    except DialError as error:
        raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None
    except ActorFailed as failed:
        from swarm.actors.store.store import EntryUnreadable  # only managers load the store

        if isinstance(failed.__cause__, EntryUnreadable):
            raise SwarmError(ErrorCode.PRECONDITION, str(failed.__cause__)) from None
        raise
    if end is ExitReason.LEFT:
        logging.getLogger(__name__).info("this node has left its cluster")


def _format_socket_hint(state_dir: Path) -> str:
    """Return the `--socket` option that a command needs to find this daemon, or an empty string if it needs none."""
    is_found = bool(os.environ.get("SWARM_SOCKET")) or state_dir == default_state_dir()
    return "" if is_found else f" --socket {shlex.quote(str(state_dir / SOCKET_NAME))}"


async def _run_until_signal(
    config: NodeConfig, ports: SystemPorts, callbacks: StartCallbacks, started: trio.Event
) -> ExitReason:
    trio.socket.set_custom_hostname_resolver(ThreadRetryingResolver())
    stop = trio.Event()
    end: ExitReason | None = None
    async with trio.open_nursery() as nursery:
        await nursery.start(_wait_for_signal, stop)
        nursery.start_soon(collect_young_generations)
        nursery.start_soon(collect_oldest_generation)
        nursery.start_soon(_limit_log, config.state_dir)
        nursery.start_soon(_ping_watchdog, started)
        nursery.start_soon(_keep_code_in_memory, started)
        await adopt_survivors(config.state_dir)
        if config.standby:
            from swarm.actors.node.standby import run_standby as run
        else:
            run = run_node
        end = await run(config, ports, callbacks, stop)
        nursery.cancel_scope.cancel()
    assert end is not None, "the node must have returned an exit reason"
    return end


async def _ping_watchdog(started: trio.Event) -> None:
    await started.wait()  # Startup has no time limit, so the watchdog stays off until it is over.
    watchdog = service_manager.get_watchdog()
    while watchdog.timeout_s:
        watchdog.ping()
        await trio.sleep(watchdog.timeout_s / PINGS_PER_WATCHDOG_TIMEOUT)


async def _keep_code_in_memory(started: trio.Event) -> None:
    await started.wait()
    while True:
        lock_code_pages()
        await trio.sleep(CODE_LOCK_INTERVAL_S)


async def _limit_log(state_dir: Path) -> None:
    while True:
        # Not in a thread: a line that the event loop logged during the copy would be lost.
        rotate_log(state_dir, STDERR_FD)
        await trio.sleep(LOG_CHECK_INTERVAL_S)


async def _wait_for_signal(stop: trio.Event, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        task_status.started()
        async for _ in signals:
            stop.set()


@contextmanager
def _unwrap_single_error() -> Iterator[None]:
    """Unwrap exception groups that hold a single error."""
    try:
        yield
    except BaseExceptionGroup as group:
        error: BaseException = group
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]
        raise error from error.__cause__


def _set_up_logging(level: str) -> None:
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)-7s %(name)s: %(message)s"))
    root = logging.getLogger("swarm")
    root.setLevel(level.upper())
    root.addHandler(handler)
    logging.getLogger("trio-websocket").setLevel(logging.ERROR)
