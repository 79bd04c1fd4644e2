"""Connects the operators of `tests/careless` to lab machines."""

from __future__ import annotations

import time
from collections.abc import Sequence

from tests import warm
from tests.careless.sequence import RECOVERY_S, Output
from tests.careless.stack_file import BIND_ROOT
from tests.lab.machines import Node

_ERASE = f"""
    cat /var/lib/swarm/swarm.log >>/var/log/erased-clusters.log
    swarm leave --force
    docker ps --all --quiet | xargs --no-run-if-empty docker rm --force
    docker volume ls --quiet | xargs --no-run-if-empty docker volume rm &&
    docker network prune --force && rm -rf {BIND_ROOT}/* /var/lib/swarm/*
"""


def log(text: str) -> None:
    """Add to the transcript, with a time that can be compared with the machines' logs."""
    print(f"{time.strftime('%T')} {text}", flush=True)


def run_swarm(node: Node, arguments: Sequence[str], stdin: str = "", timeout_s: float = 2 * RECOVERY_S) -> Output:
    """Run `swarm` on the host, with a machine's daemon and engine."""
    done = warm.run(arguments, node.environment, stdin, timeout_s)
    return Output(done.returncode, done.stdout + done.stderr)


def erase_node(node: Node) -> None:
    """Remove a machine's cluster with all of its data. Its images and the daemon's log stay."""
    node.run(_ERASE)
