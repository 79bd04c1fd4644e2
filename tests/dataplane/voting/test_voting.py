"""Runs a five-service voting application on three engines, and casts votes while the cluster changes around it.

The nodes are network namespaces with their own engines, and external voters use all three. During the run, the service
is updated, all nodes rotate their keys, and a node is lost. At the end, every acknowledged vote must have been counted.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import pytest

from swarm.testing.daemons import wait_until
from tests.dataplane.lab import NODES, READY_S, Lab, lab
from tests.dataplane.voting.images import build
from tests.lab.ledger import Ledger
from tests.lab.traffic import FAILURES, Browser, run_traffic

pytestmark = [pytest.mark.integration, pytest.mark.timeout(1800), pytest.mark.needs("own-engine", "wireguard")]

STACK = Path(__file__).parent / "stack.yaml"
VOTE_PORT, RESULT_PORT = 5000, 5001
PATIENCE_S = 15


def test_every_vote_counts_through_an_update_a_key_rotation_and_a_lost_node() -> None:
    ledger = Ledger()
    with lab(build, "docker") as nodes:
        nodes.run("stack", "deploy", "voting", "--file", str(STACK), "--resolve-image", "never", "--timeout", "5m")
        for name in NODES:
            for port in (VOTE_PORT, RESULT_PORT):
                nodes.wait_for(name, port)

        with cast_votes(nodes, ledger, NODES):
            nodes.run("svc", "update", "voting_vote", "--env-add", "VERSION=2", "--timeout", "5m")

        with cast_votes(nodes, ledger, NODES):
            (before,) = {keys[-1] for keys in nodes.key_generations()}
            nodes.run("node", "rotate-key")
            wait_until(lambda: nodes.key_generations() == [[before + 1]] * len(NODES), "all have new keys", 2 * READY_S)

        singles = {get_task_node(nodes, service) for service in ("voting_db", "voting_redis")}
        lost = next(name for name in reversed(NODES) if name not in singles)
        rest = [name for name in NODES if name != lost]
        with cast_votes(nodes, ledger, rest):
            nodes.cut(lost)
            wait_until(lambda: is_node_lost(nodes, lost, rest[0]), f"{lost} is known to be lost", READY_S)
            wait_until(lambda: count_running_tasks(nodes, "voting_vote", rest[0]) == 2, "two tasks run", 5 * READY_S)

        # The workers may be slow, so wait for as long as the count rises.
        while (counted := count_votes(nodes, rest[0])) < len(ledger.orders):
            rises = f"more than {counted} of {len(ledger.orders)} votes are counted"
            wait_until(lambda: count_votes(nodes, rest[0]) > counted, rises, READY_S)


@contextmanager
def cast_votes(nodes: Lab, ledger: Ledger, names: Sequence[str]) -> Iterator[None]:
    """Vote through each of these nodes during the block, and assert that every vote is acknowledged."""
    began = time.time()
    with ExitStack() as voters:
        for name in names:
            visit = partial(cast_vote, nodes.on[name].address)
            voters.enter_context(run_traffic(nodes.client.space, ledger, visit, interval_s=0.1))
        yield
    assert not ledger.list_failed()
    assert ledger.list_confirmed(began)


def cast_vote(address: str, item: str) -> None:
    """Send a vote, and repeat it once if it fails, as a voter would. The application counts it only once."""
    with closing(Browser("vote", address, None, VOTE_PORT)) as browser:
        browser.timeout = PATIENCE_S
        try:
            browser.fetch(f"/?{item}")
        except FAILURES:
            browser.fetch(f"/?{item}")


def count_votes(nodes: Lab, name: str) -> int:
    """Return the count that the application shows through a node, or -1 if it does not respond."""
    found = nodes.ask(nodes.on[name].address, RESULT_PORT, 1, "--timeout", PATIENCE_S)
    return next(map(int, found.by), -1)


def get_task_node(nodes: Lab, service: str) -> str:
    """Return the name of the node that runs the service's only task."""
    return str(next(view["node_name"] for view in nodes.json("svc", "ps", service, "--running")))


def count_running_tasks(nodes: Lab, service: str, through: str) -> int:
    """Count the service's running tasks on nodes that are ready."""
    views = nodes.json("svc", "ps", service, "--running", node=through)
    return sum(1 for view in views if not is_node_lost(nodes, view["node_name"], through))


def is_node_lost(nodes: Lab, name: str, through: str) -> bool:
    """Return True if the managers do not consider the node ready."""
    views = nodes.json("node", "ls", node=through)
    states = {view["node"]["description"]["hostname"]: view["node"]["status"]["state"] for view in views}
    return bool(states[name] != "ready")
