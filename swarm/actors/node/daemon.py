"""The daemon as a process: real ports, logging, signals, and the garbage collector's settings.

`run_daemon` raises a `SwarmError` for anything that a user can cause. A bug comes out unchanged, with its traceback.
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
from swarm.actors.node.lifecycle_state import End
from swarm.actors.node.system_ports import SystemPorts
from swarm.ports.network.engine_net import behind
from swarm.ports.network.host_names import PatientResolver
from swarm.ports.network.net import DialError
from swarm.ports.storage.paths import CONTAINERS_SOCKET, DOCKER_SOCKET_NAME, SOCKET_NAME, default_state_dir
from swarm.ports.system.machine import allow_many_files
from swarm.runtime.errors import ActorFailed, ErrorCode, SwarmError
from swarm.wire.messages.node import NodeStatusView

GC_THRESHOLDS = (2_000, 2, 50_000)
"""Allocations between two collections, then how many collections of one generation trigger one of the next.

A pause stalls every actor, and objects here are acyclic data that stay. It takes 0.15 us for each object of the generation:
about 1 ms for the youngest, 3 ms for the middle one, and half a second for the oldest on a leader with 5,000 nodes and 100,000
tasks. So the middle one is emptied often, and the oldest is collected rarely.
"""
COLLECT_S = 0.05
"""Pause between two collections of `collect_young` while there is much to collect."""
COLLECT_IDLE_S = 0.5
COLLECT_LONG_S = 0.001
"""A collection that takes this long had much to do."""

SWITCH_INTERVAL_S = 0.0005
"""How long the event loop's thread may keep the log's writer thread waiting. With Python's default of 5 ms a commit
under load takes twice as long (measured: p50 32 ms against 17 ms)."""

Notify = Callable[[dict[str, str]], None]


async def collect_young() -> None:
    """Collect the two younger generations of objects again and again.

    Python counts new objects minus freed ones. Where new objects replace old ones, as in the store, it would let hundreds of
    thousands gather before it collects them in one pause.
    """
    while True:
        began = trio.current_time()
        gc.collect(1)
        await trio.sleep(COLLECT_S if trio.current_time() - began >= COLLECT_LONG_S else COLLECT_IDLE_S)


def run_daemon(config: NodeConfig, log_level: str, notify: Notify) -> None:
    """Run a node in this process until it is stopped. `notify` receives what the node waits for, and when it is
    ready."""
    _set_up_logging(log_level)
    own = [
        config.docker_socket or "",
        *(str(config.state_dir / name) for name in (DOCKER_SOCKET_NAME, CONTAINERS_SOCKET)),
    ]
    ports = SystemPorts(allow_many_files(), behind(os.environ, own))
    gc.set_threshold(*GC_THRESHOLDS)
    sys.setswitchinterval(SWITCH_INTERVAL_S)

    def ready(status: NodeStatusView, founded: bool) -> None:
        gc.collect()
        gc.freeze()
        notify(
            {
                "ready": status.node_id,
                "hostname": status.hostname,
                "role": status.role,
                "new_cluster": "yes" if founded else "",
                "autolock": "yes" if founded and config.new_cluster.autolock else "",
                "socket_hint": _socket_hint(Path(status.state_dir)),
            }
        )

    callbacks = StartCallbacks(
        waiting=lambda text: notify({"waiting": text}),
        ready=ready,
        late=lambda state: notify({"late": state}),
        standby=lambda socket: notify({"standby": socket}),
        locked=lambda: notify({"locked": _socket_hint(config.state_dir)}),
    )
    try:
        with _one_error():
            end = trio.run(_until_signal, config, ports, callbacks, strict_exception_groups=True)
    except DialError as error:
        raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None
    except ActorFailed as failed:
        from swarm.actors.store.store import EntryUnreadable  # only managers load the store

        if isinstance(failed.__cause__, EntryUnreadable):
            raise SwarmError(ErrorCode.PRECONDITION, str(failed.__cause__)) from None
        raise
    if end is End.LEFT:
        logging.getLogger(__name__).info("this node has left its cluster")


def _socket_hint(state_dir: Path) -> str:
    """What a command needs to find this daemon; empty when it finds it by itself."""
    is_found = bool(os.environ.get("SWARM_SOCKET")) or state_dir == default_state_dir()
    return "" if is_found else f" --socket {shlex.quote(str(state_dir / SOCKET_NAME))}"


async def _until_signal(config: NodeConfig, ports: SystemPorts, callbacks: StartCallbacks) -> End:
    trio.socket.set_custom_hostname_resolver(PatientResolver())
    stop = trio.Event()
    end: End | None = None
    async with trio.open_nursery() as nursery:
        await nursery.start(_wait_for_signal, stop)
        nursery.start_soon(collect_young)
        if config.standby:
            from swarm.actors.node.standby import run_standby as run
        else:
            run = run_node
        end = await run(config, ports, callbacks, stop)
        nursery.cancel_scope.cancel()
    assert end is not None, "the nursery ends with an error or after the node"
    return end


async def _wait_for_signal(stop: trio.Event, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        task_status.started()
        async for _ in signals:
            stop.set()


@contextmanager
def _one_error() -> Iterator[None]:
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
