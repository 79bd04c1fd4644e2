"""Measures HTTPS routes on three nodes with real daemons, engines and proxies, and Pebble as the certificate authority.

    python -m benchmarks.ingress [PART...]      # as root; see --help for the sizes

| part | question | target |
|---|---|---|
| `deploy` | seconds from `stack deploy` until all nodes serve the stack with a valid certificate | under 10 s |
| `endurance` | failed, hanging and duplicated POSTs during updates, route changes, renewals and daemon failures | none |
| `traefik` | rate and latency of GET and POST, and memory, as ratios to Traefik | GET: rate 1.1, median 1.2; memory 0.33 |
| `hosts` | seconds until a route change is live on all nodes, with 1,000 hosts and certificates | under 1 s |

Each part gets a new cluster in network namespaces without Internet access. The exit code is 1 if a POST was
lost or a part could not finish. In that case the part's logs are kept, and the remaining parts still run.
"""

from __future__ import annotations

import argparse
import json
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from attrs import evolve

from benchmarks._scale import scaled
from benchmarks._traefik import compare_with_traefik
from swarm.model.specs import Route
from swarm.testing.daemons import wait_until
from swarm.wire.client import LocalClient
from swarm.wire.messages.control import GetService, UpdateService
from tests.conftest import build_busybox
from tests.dataplane.lab import HERE, NODES, READY_S, Lab, lab
from tests.dataplane.pebble import Pebble, run_pebble
from tests.dataplane.shop_stack import SERVICE, deploy_shop, get_ledger, wait_for_certificate
from tests.needs import explain_unmet

PARTS = ("deploy", "endurance", "traefik", "hosts")
NEEDS = ("own-engine", "haproxy", "pebble")
HOST = "shop.example.com"
HOSTS_PER_SERVICE = 50
ISSUANCE_S_MAX = 600
"""Seconds to wait for all certificates of the part `hosts`. After a timeout, the route change is measured with the
certificates that have been issued.
"""
SLOW_MS = 1000
"""The latency at which a POST is reported as slow. It equals the delay before the proxy retries a connection."""
POLL_INTERVAL_S = 0.01


def format_times(times_s: Sequence[float]) -> str:
    """Format the median and the maximum of some durations."""
    return f"median {statistics.median(times_s):.2f} s, worst {max(times_s):.2f} s of {len(times_s)}"


def measure_deploy(nodes: Lab, ca: Pebble, rounds: int) -> None:
    """Deploy a new stack with a new host in each round. The first round also creates the ACME account."""
    times_s = []
    for number in range(rounds):
        host, started_at = f"shop{number}.example.com", time.monotonic()
        deploy_shop(nodes, [f"{host}:8000"])
        wait_for_certificate(ca.client, host)
        times_s.append(time.monotonic() - started_at)
        nodes.run("stack", "rm", "shop")
    print(
        f"from stack deploy to a valid certificate on {len(nodes.on)} nodes: first {times_s[0]:.2f} s, {format_times(times_s)}"
    )


def update_tasks(nodes: Lab, number: int) -> None:
    """Replace all tasks, one at a time."""
    nodes.run("svc", "update", SERVICE, "--env-add", f"VERSION={number}")


def change_route(nodes: Lab, number: int) -> None:
    """Add or remove a route for the path that the requests use, or add another host."""
    changes = (
        ("--route-add", f"{HOST}/orders:8000"),
        ("--route-add", f"extra{number}.example.com:8000"),
        ("--route-rm", f"{HOST}/orders"),
    )
    nodes.run("svc", "update", SERVICE, *changes[number % len(changes)])


def renew_certificate(nodes: Lab, ca: Pebble, _number: int) -> None:
    """Renew the certificate, and wait until all nodes present the new one."""
    before = wait_for_certificate(ca.client, HOST)
    nodes.run("cert", "renew", HOST)
    wait_for_certificate(ca.client, HOST, replacing=before)


def find_leader(nodes: Lab, asking: str = NODES[0]) -> str:
    """Return the leader's name as the node `asking` reports it, or an empty string during an election."""
    done = nodes.cluster.attempt("node", "ls", "--format", "json", node=asking)
    views = [] if done.returncode else json.loads(done.stdout)
    return next((view["node"]["description"]["hostname"] for view in views if view["leader"]), "")


def restart_follower(nodes: Lab, _number: int) -> None:
    """Stop and start the daemon of a manager that is not the leader."""
    leader = find_leader(nodes)
    name = next(name for name in NODES if name != leader)
    nodes.run("stop", node=name)
    nodes.start(name)


def kill_leader(nodes: Lab, _number: int) -> None:
    """Kill the leader's daemon, and start it again once another manager leads."""
    leader = find_leader(nodes)
    other = next(name for name in NODES if name != leader)
    nodes.cluster.kill(leader)
    wait_until(lambda: find_leader(nodes, other) not in ("", leader), "another manager leads", READY_S)
    nodes.start(leader)


def measure_endurance(nodes: Lab, ca: Pebble, sizes: argparse.Namespace) -> bool:
    """Send POSTs while the cluster changes, and print the results. Return True if each POST was executed exactly once."""
    kinds: dict[str, tuple[int, Callable[[int], None]]] = {
        "rolling update": (sizes.updates, partial(update_tasks, nodes)),
        "route change": (sizes.route_changes, partial(change_route, nodes)),
        "renewal": (sizes.renewals, partial(renew_certificate, nodes, ca)),
        "daemon restart": (1, partial(restart_follower, nodes)),
        "leader change": (1, partial(kill_leader, nodes)),
    }
    # Spread the steps of each kind evenly over the run.
    steps = sorted(((at + 0.5) / count, kind, at) for kind, (count, _) in kinds.items() for at in range(count))
    deploy_shop(nodes, [f"{HOST}:8000"])
    wait_for_certificate(ca.client, HOST)
    addresses = [machine.address for machine in nodes.on.values()]
    arguments = (str(ca.root), HOST, "/orders", str(sizes.requests), str(sizes.rate), *addresses)
    command = [*nodes.client.inside, sys.executable, "-m", "benchmarks._posts", *arguments]
    timeline: list[tuple[float, str]] = []
    completed: Counter[str] = Counter()
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        try:
            for _, kind, number in steps:
                timeline.append((time.time(), f"{kind} {number + 1}"))
                try:
                    kinds[kind][1](number)
                except Exception:  # the requests that were sent so far are still worth reporting
                    traceback.print_exc()
                    print(f"{timeline[-1][1]} failed, so the remaining steps are skipped")
                    break
                completed[kind] += 1
            timeline.append((time.time(), "the time after the last step"))
            results = json.loads(client.communicate()[0])
        finally:
            client.kill()
    executions = Counter(get_ledger(nodes).read_text().split())
    failed, duplicated = sum(results["failures"].values()), executions.total() - len(executions)
    latencies_ms = [latency_s * 1000 for latency_s in results["latencies_s"]]
    print(", ".join(f"{kind}: {completed[kind]} of {count}" for kind, (count, _) in kinds.items()), end="")
    print(f"; these took {timeline[-1][0] - timeline[0][0]:.0f} s of {time.time() - timeline[0][0]:.0f} s")
    print(
        f"{results['sent']:,} POSTs: {failed} failed, {results['hanging']} hung, {duplicated} ran twice; {len(executions):,} ran"
    )
    p99_ms = statistics.quantiles(latencies_ms, n=100)[98]
    print(
        f"latency: median {statistics.median(latencies_ms):.1f} ms, p99 {p99_ms:.1f} ms, worst {max(latencies_ms):.0f} ms"
    )
    print(f"{sum(latency_ms >= SLOW_MS for latency_ms in latencies_ms)} POSTs took {SLOW_MS} ms or longer")
    during = Counter(
        max((step for step in timeline if step[0] <= at), default=timeline[0])[1] for at in results["failed_at"]
    )
    for text, count in (*results["failures"].items(), *((f"during {step}", count) for step, count in during.items())):
        print(f"{count:8} {text}")
    # The tasks record each POST in a file, the ledger. If it lacks successful requests, it may also lack duplicates.
    if unrecorded := max(0, len(latencies_ms) - len(executions)):
        print(f"{unrecorded:8} succeeded, but are not in the tasks' ledger")
    return completed.total() == len(steps) and not (failed or results["hanging"] or duplicated or unrecorded)


def measure_route_change(nodes: Lab, ca: Pebble, host_count: int, rounds: int) -> bool:
    """Route many hosts, then add one path in each round. The time runs from the request on a manager's socket until every
    node has answered for the new path. Return True if all hosts had certificates.
    """
    hosts, started_at = [f"site{number}.example.com" for number in range(host_count)], time.monotonic()
    for first in range(0, host_count, HOSTS_PER_SERVICE):
        port = str(8000 + first)
        routes = [word for host in hosts[first : first + HOSTS_PER_SERVICE] for word in ("--route", f"{host}/a:{port}")]
        server = (sys.executable, str(HERE / "shop.py"), port)
        nodes.run("svc", "create", "--name", f"sites{first}", *routes, "--detach", "--", *server)
    served = []
    for host in hosts:
        remaining_s = started_at + ISSUANCE_S_MAX - time.monotonic()
        with suppress(TimeoutError):
            wait_until(lambda host=host: all(ca.client.list_serials(host, "/a")), f"{host} is served", remaining_s)
            served.append(host)
    elapsed_s = time.monotonic() - started_at
    print(f"{len(served):,} of {host_count:,} hosts had certificates on all nodes after {elapsed_s:.0f} s")
    times_s = []
    with LocalClient(nodes.cluster.socket(NODES[0])) as manager:
        original = manager.ask(GetService("sites0"), timeout_s=READY_S).service.spec
        for number in range(rounds):
            path, service = f"/round{number}", manager.ask(GetService("sites0"), timeout_s=READY_S).service
            assert not any(ca.client.list_serials(hosts[0], path))
            spec = evolve(original, routes=(*original.routes, Route(hosts[0], 8000, path)))
            started_at = time.monotonic()
            manager.ask(UpdateService(service.id, service.version, spec, supports_routes=True), timeout_s=READY_S)
            while not all(ca.client.list_serials(hosts[0], path)):
                assert time.monotonic() < started_at + READY_S, "the new route is not served"
                time.sleep(POLL_INTERVAL_S)
            times_s.append(time.monotonic() - started_at)
    print(f"one route change is live on {len(nodes.on)} nodes: {format_times(times_s)}")
    return served == hosts


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}; all by default")
    parser.add_argument(
        "--traefik", default=shutil.which("traefik"), help="the path of Traefik, if it is not in the PATH"
    )
    sizes = (
        ("rounds", 5, 1, "repetitions of deploy, traefik and hosts"),
        ("requests", 100_000, 100, "endurance: the minimum number of POSTs"),
        ("rate", 350, 50, "endurance: POSTs per second"),
        ("updates", 40, 1, "endurance: rolling updates"),
        ("route-changes", 30, 1, "endurance: route changes"),
        ("renewals", 3, 1, "endurance: certificate renewals"),
        ("seconds", 5, 1, "traefik: the duration of each load"),
        ("hosts", 1000, 3, "hosts: the number of hosts"),
    )
    for name, full, short, text in sizes:
        parser.add_argument(f"--{name}", type=int, default=scaled(full, short), help=f"{text} (default: %(default)s)")
    arguments = parser.parse_args()
    if unknown := set(arguments.parts) - set(PARTS):
        parser.error(f"no part is called {min(unknown)!r}; there are {', '.join(PARTS)}")
    return arguments


def save_logs(nodes: Lab) -> None:
    """Copy the logs of the daemons, the proxies and Pebble, which are otherwise deleted with the cluster."""
    source, target = nodes.cluster.directory, Path(tempfile.mkdtemp(prefix="ingress-logs-"))
    for log in (*source.glob("*/*.log"), *source.glob("pebble/log")):
        shutil.copy(log, target / f"{log.parent.name}-{log.name}")
    print(f"the logs are in {target}")


def measure_part(part: str, nodes: Lab, ca: Pebble, arguments: argparse.Namespace) -> bool:
    """Take the measurements of one part. Return False if a request was lost or a step failed."""
    match part:
        case "deploy":
            measure_deploy(nodes, ca, arguments.rounds)
        case "endurance":
            return measure_endurance(nodes, ca, arguments)
        case "traefik":
            compare_with_traefik(nodes, str(Path(arguments.traefik).resolve()), arguments.rounds, arguments.seconds)
        case "hosts":
            return measure_route_change(nodes, ca, arguments.hosts, arguments.rounds)
    return True


def run_part(part: str, arguments: argparse.Namespace) -> bool:
    """Run one part in a new cluster. Return False if it lost a request or could not finish."""
    unmet = next(filter(None, map(explain_unmet, NEEDS)), "")
    if part == "traefik" and not (arguments.traefik and shutil.which("h2load")):
        unmet = unmet or "it needs Traefik (--traefik PATH) and h2load (apt-get install nghttp2-client)"
    if unmet:
        print(f"{part}: not measured: {unmet}")
        return True
    is_success = False
    try:
        with lab(None if part == "hosts" else build_busybox, "docker") as nodes:
            try:
                with run_pebble(nodes) as ca:
                    is_success = measure_part(part, nodes, ca, arguments)
            finally:
                if not is_success:
                    save_logs(nodes)
    except Exception:  # each part has its own cluster, so the others can still be measured
        traceback.print_exc()
        print(f"{part}: did not finish")
        return False
    return is_success


def main() -> int:
    """Run the selected parts and return the exit code."""
    arguments = parse_arguments()
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the cluster, as Ctrl-C does
    results = [run_part(part, arguments) for part in arguments.parts or PARTS]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
