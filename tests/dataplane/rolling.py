"""Checks whether any request to a published port or a virtual IP fails during a rolling update of ten tasks.

    python -m tests.dataplane.rolling [REQUESTS_A_SECOND]      # as root; a few minutes

The tasks are containers on three nodes, each of which is a network namespace with its own engine. Of the 200 requests
per second, an external client sends half to the published port, spread evenly across the nodes. A container on each
node sends the rest to the virtual IP. Each request uses a new connection.
"""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Sequence

from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE, build_busybox
from tests.dataplane.lab import HEALTH, ON_HOST, SERVE, Lab, RequestResults, lab
from tests.lab.engines import why_not

TASKS = 10
PORT = 8300
RATE = 200
SERVER = f'exec chroot /host {" ".join(SERVE)} "$HOSTNAME" 80'
"""The server command, which runs the host's Python in the container.

The busybox server has a listen backlog of only nine, so on a busy host the kernel resets further connections.
"""


@frozen
class Result:
    """The results of the requests over one network path."""

    answered: int
    failed: dict[str, int]
    tasks: int
    """The number of tasks that responded, both old and new."""
    seconds: float


def combine_results(requests: Sequence[RequestResults], seconds: float) -> Result:
    """Sum the results of several clients."""
    failed: Counter[str] = Counter()
    for each in requests:
        failed.update(each.failed)
    names = {name for each in requests for name in each.by}
    return Result(sum(each.count for each in requests), dict(failed), len(names), seconds)


def update_under_load(nodes: Lab, rate: float) -> dict[str, Result]:
    """Create the service and update it under load. Return a result for each network path to it."""
    options = (
        "--restart-delay",
        "0s",
        "--update-monitor",
        "1s",
        "--update-parallelism",
        "2",
        "--stop-grace-period",
        "2m",
        "--timeout",
        "10m",
    )
    publish = ("--publish", f"{PORT}:80", "--replicas", str(TASKS), "--image", TEST_IMAGE, "--no-resolve-image")
    nodes.run("network", "create", "rolling")
    user = ("--network", "rolling", "--mode", "global", "--image", TEST_IMAGE, "--no-resolve-image")
    nodes.run("svc", "create", "--name", "user", *user, "--timeout", "10m", "--", "sleep", "9999")
    mount = ("--network", "rolling", *ON_HOST, *HEALTH)
    nodes.run("svc", "create", "--name", "rolling", *publish, *mount, *options, "--", "sh", "-c", SERVER)
    address = nodes.json("svc", "inspect", "rolling")[0]["addresses"][0]["address"]
    users = [nodes.container(name, "user") for name in nodes.on]
    for name, user in zip(nodes.on, users, strict=True):
        nodes.wait_for(name, PORT)
        wait_until(lambda at=user: nodes.ask(address, 80, 1, "--timeout", 1, at=at).by, f"{name} serves {address}", 90)
    began, each = time.monotonic(), ("--rate", rate / 2 / len(nodes.on), "--timeout", 30)
    ways = {
        "the published port": [nodes.asking(machine.address, PORT, *each) for machine in nodes.on.values()],
        "the virtual address": [nodes.asking(address, 80, *each, at=user) for user in users],
    }
    nodes.run("svc", "update", "rolling", "--env-add", "VERSION=2", "--timeout", "10m")
    answers = {way: [client.end() for client in clients] for way, clients in ways.items()}
    seconds = time.monotonic() - began
    return {way: combine_results(requests, seconds) for way, requests in answers.items()}


def main(rate: float) -> int:
    """Run the test, print the results, and return the exit code."""
    with lab(build_busybox, "docker") as nodes:
        results = update_under_load(nodes, rate)
    for way, result in results.items():
        failed = sum(result.failed.values())
        asked = result.answered + failed
        print(
            f"by {way}: {asked:,} requests in {result.seconds:.0f} s ({asked / result.seconds:.0f} a second), ", end=""
        )
        print(f"{failed} failed; {result.tasks} tasks answered, of which {TASKS} were replaced")
        print(*result.failed.items(), sep="\n")
    return 1 if any(result.failed for result in results.values()) else 0


if __name__ == "__main__":
    if why := why_not():
        sys.exit(f"the nodes cannot be made here: {why}")
    sys.exit(main(float(sys.argv[1]) if sys.argv[1:] else RATE))
