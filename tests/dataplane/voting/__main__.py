"""Runs a five-service voting application on three engines, and casts votes while the cluster changes around it.

    python -m tests.dataplane.voting [STACK_FILE]      # as root; takes a few minutes

The nodes are network namespaces with their own engines, and external voters use all three. During the run, the service
is updated, all nodes rotate their keys, and a node is lost. At the end, every acknowledged vote must have been counted.
STACK_FILE may be any stack file that uses the same images.
"""

from __future__ import annotations

import signal
import sys
import time
from pathlib import Path

from swarm.testing.daemons import wait_until
from tests.dataplane.lab import NODES, READY_S, BackgroundRequests, Lab, RequestResults, lab
from tests.dataplane.voting.images import build
from tests.lab.engines import why_not

STACK = Path(__file__).parent / "stack.yaml"


class VotingScenario:
    """A run that casts votes and tracks how many were sent, acknowledged and failed."""

    def __init__(self, nodes: Lab) -> None:
        self.nodes = nodes
        self.vote, self.result = get_published_port(nodes, "voting_vote"), get_published_port(nodes, "voting_result")
        self.answered = self.asked = self.failed = 0

    def cast(self, what: str, *names: str) -> dict[str, BackgroundRequests]:
        """Start casting votes through the named nodes. The votes continue until `count` stops them."""
        path = f"/?{what.replace(' ', '-')}.{{}}"
        return {
            name: self.nodes.asking(
                self.nodes.on[name].address,
                self.vote,
                "--path",
                f"{path}.{name}",
                "--pause",
                0.1,
                "--timeout",
                15,
                "--again",
            )
            for name in names
        }

    def count(self, what: str, asking: dict[str, BackgroundRequests]) -> None:
        """Stop the voters, add their results to the totals, and print them."""
        for name, each in asking.items():
            answers = each.end()
            failed = sum(answers.failed.values())
            self.answered += answers.count
            self.asked += answers.count + failed
            self.failed += failed
            print(f"{what}, by node {name}: {format_vote_summary(answers)}", flush=True)

    def wait_for_votes(self, name: str) -> int:
        """Return the final vote count. Workers may be slow, so keep waiting as long as the count rises."""
        counted, changed_at = self.counted(name), time.monotonic()
        while counted < self.answered and time.monotonic() < changed_at + READY_S:
            time.sleep(1)
            before, counted = counted, max(counted, self.counted(name))
            if counted > before:
                changed_at = time.monotonic()
        return counted

    def counted(self, name: str) -> int:
        """Return the vote count that the application shows through node `name`."""
        found = self.nodes.ask(self.nodes.on[name].address, self.result, 1, "--timeout", 15)
        return next((int(count) for count in found.by), -1)


def format_vote_summary(answers: RequestResults) -> str:
    """Summarize the request results in one line."""
    failed = f", FAILED: {dict(answers.failed)}" if answers.failed else ", none failed"
    again = f", {answers.again} were sent twice" if answers.again else ""
    return f"{answers.count} votes taken by {len(answers.by)} tasks{again}{failed}"


def main(stack: Path) -> int:
    with lab(build, "docker") as nodes:
        print(
            nodes.run("stack", "deploy", "voting", "--file", str(stack), "--resolve-image", "never", "--timeout", "5m")
        )
        print(nodes.run("stack", "services", "voting"))
        story = VotingScenario(nodes)
        for name in NODES:
            for port in (story.vote, story.result):
                nodes.wait_for(name, port)

        votes = story.cast("a rolling update", *NODES)
        nodes.run("svc", "update", "voting_vote", "--env-add", "VERSION=2", "--timeout", "5m")
        story.count("a rolling update", votes)

        votes = story.cast("all nodes get new keys", *NODES)
        (before,) = {keys[-1] for keys in nodes.key_generations()}
        nodes.run("node", "rotate-key")
        wait_until(lambda: nodes.key_generations() == [[before + 1]] * len(NODES), "all have new keys", 2 * READY_S)
        story.count("all nodes get new keys", votes)

        singles = {get_task_node(nodes, service) for service in ("voting_db", "voting_redis")}
        lost = next(name for name in reversed(NODES) if name not in singles)
        rest = [name for name in NODES if name != lost]
        votes = story.cast(f"node {lost} is lost", *rest)
        nodes.cut(lost)
        through = rest[0]
        wait_until(lambda: is_node_lost(nodes, lost, through), f"{lost} is known to be lost", READY_S)
        wait_until(
            lambda: count_running_tasks(nodes, "voting_vote", through) == 2, "the lost task was replaced", 5 * READY_S
        )
        story.count(f"node {lost} is lost", votes)

        counted = story.wait_for_votes(through)
        print(f"{story.answered} votes were answered, and {counted} counted; {story.failed} failed")
        return 1 if story.failed or counted < story.answered else 0


def get_published_port(nodes: Lab, service: str) -> int:
    """Return the service's published port."""
    (port,) = nodes.json("svc", "inspect", service)[0]["service"]["spec"]["ports"]
    return int(port["published"])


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


if __name__ == "__main__":
    if why := why_not():
        sys.exit(f"the nodes cannot be made here: {why}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that cleanup runs
    sys.exit(main(Path(sys.argv[1]) if sys.argv[1:] else STACK))
