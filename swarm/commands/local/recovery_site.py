"""Looks for signs of the original cluster before `swarm recover` creates anything.

A rehearsal must not share its machine or engine with a real cluster, and a real recovery must not become the twin of
a cluster that still runs.
"""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from operator import methodcaller
from pathlib import Path

import trio

from swarm.commands.common import output
from swarm.executors.base import ExecutorError
from swarm.executors.docker.cluster_networks.config import LABEL_NETWORK_NUMBER
from swarm.executors.docker.config import LABEL_NODE_ID, LABEL_TASK_NAME
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.listings import fetch_task_containers
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.store.view import StoreView
from swarm.plan.formatting import format_list
from swarm.ports.network.pings import probe_tcp_port
from swarm.ports.storage import disk
from swarm.ports.storage.paths import NODE_FILE, default_state_dir
from swarm.wire.addresses import split_address

PROBE_TIMEOUT_S = 2.0
_OTHER_MACHINE_HINT = "rehearse on a machine that belongs to no cluster"


async def check_rehearsal_site(view: StoreView, state_dir: Path) -> None:
    """Raise PRECONDITION if a rehearsal of this state could affect a cluster or its data on this machine."""
    if (default := default_state_dir()) != state_dir and disk.is_file(str(default / NODE_FILE)):
        raise _refuse(f"this machine is a node of a cluster, whose state is in {default}", _OTHER_MACHINE_HINT)
    engine = Engine(dict(os.environ))
    if engine.address.startswith("unix://") and not disk.has_entry(engine.address.removeprefix("unix://")):
        output.note("warning: this machine has no Docker Engine, so the rehearsal restores no volume and runs no task")
        return
    try:
        tasks = await fetch_task_containers(engine, LABEL_NODE_ID)
        networks = await engine.call(methodcaller("networks", filters={"label": [LABEL_NETWORK_NUMBER]}), is_read=True)
        volumes = (await engine.call(methodcaller("volumes"), is_read=True))["Volumes"] or ()
    except ExecutorError as error:
        raise _refuse(f"the Docker Engine cannot be examined: {error}", "start Docker, and try again") from None
    if tasks or networks:
        names = [it["Labels"].get(LABEL_TASK_NAME, it["Id"]) for it in tasks] + [it["Name"] for it in networks]
        hint = f"{_OTHER_MACHINE_HINT}; if they belong to an earlier rehearsal, discard it with `swarm leave --force`"
        raise _refuse(f"the Docker Engine has tasks or networks of a cluster: {format_list(sorted(names))}", hint)
    # The rehearsal would take such a volume for a disk that survived, and run on it instead of on the backup.
    if names := sorted(it["Name"] for it in volumes if view.volumes.get_by_name(it["Name"]) is not None):
        hint = f"use another machine; if an earlier rehearsal left them, run `docker volume rm {shlex.join(names)}`"
        raise _refuse(f"the Docker Engine has volumes that may hold the cluster's data: {format_list(names)}", hint)


def _refuse(reason: str, hint: str) -> SwarmError:
    return SwarmError(ErrorCode.PRECONDITION, f"cannot rehearse here: {reason}", {"hint": hint})


async def find_listening_managers(view: StoreView) -> list[str]:
    """Return the addresses of the state's managers that accept a connection now."""
    listening: list[str] = []

    async def probe(address: str) -> None:
        with suppress(ValueError):
            if not await probe_tcp_port(*split_address(address)):
                listening.append(address)

    with trio.move_on_after(PROBE_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for node in view.nodes():
                if node.manager is not None:
                    nursery.start_soon(probe, node.manager.address)
    return sorted(listening)
