"""Compares the ingress proxy with Traefik on the same nodes and tasks, for `benchmarks.ingress`.

Traefik is set up as its guide for Docker Swarm describes: a global service with a host-mode port, which finds the tasks
through the Docker API and keeps connections to them open over an overlay network. Both proxies terminate TLS with the
same ECDSA certificate, and neither writes an access log. The tasks are HAProxy processes that return a fixed response,
so that they cost little. `h2load` sends the requests to all nodes at once. `h2load` does not report requests that hang,
so here they only lower the rate. The `endurance` part of the benchmark counts them.
"""

from __future__ import annotations

import json
import re
import shutil
import statistics
import subprocess
from collections import defaultdict
from itertools import product
from pathlib import Path

from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE
from tests.dataplane.https import Client, PrivateCa
from tests.dataplane.lab import HEALTH, ON_HOST, READY_S, Lab

HOST = "fast.example.com"
PORTS = {"swarm": 443, "Traefik": 8443}
PROTOCOLS = {"HTTP/1.1": ("--h1",), "HTTP/2": ()}
METHODS = ("GET", "POST")
POST_BODY = "item=" + "x" * 200
RATE_RATIO_MIN, LATENCY_RATIO_MAX = 1.1, 1.2
"""The targets for GET, relative to Traefik."""
CONNECTIONS_PER_NODE = 16
MEMORY_KINDS = {"resident": "VmRSS:", "anonymous": "RssAnon:"}
"""The keys in /proc/PID/status. Resident memory includes pages of the program's file, which the kernel can reclaim."""
TASK_CONFIG = """\
global
    nbthread 1
    maxconn 4000
frontend task
    mode http
    timeout client 5m
    option http-buffer-request
    bind :80
    http-request return status 200 content-type text/plain string "hello"
"""
LABELS = {
    "traefik.enable": "true",
    "traefik.http.routers.fast.rule": f"Host(`{HOST}`)",
    "traefik.http.routers.fast.tls": "true",
    "traefik.http.services.fast.loadbalancer.server.port": "80",
    "traefik.swarm.network": "fast",
}


@frozen
class LoadResult:
    """The results of one run of the load generator against one proxy."""

    rate: float
    """Successful requests per second, summed over the nodes."""
    median_ms: float
    p99_ms: float
    failed: int


@frozen
class ProxyResults:
    """The results of the whole comparison."""

    loads: dict[str, dict[str, dict[str, list[LoadResult]]]]
    """The rounds by protocol and method (such as "HTTP/2 GET"), load ("full load" or "same load") and proxy."""
    memory_mb: dict[str, dict[str, float]]
    """The memory per node after the load, by kind and proxy."""


def start_services(nodes: Lab, traefik: str) -> None:
    """Start the tasks and Traefik, and wait until both proxies serve the tasks on every node."""
    directory, ca = nodes.cluster.directory, PrivateCa()
    chain, key = directory / "fast.pem", directory / "fast.key"
    for path, text in zip((chain, key), ca.issue(HOST), strict=True):
        path.write_text(text)
    (directory / "task.cfg").write_text(TASK_CONFIG)
    (directory / "body").write_text(POST_BODY)
    tls = {"tls": {"certificates": [{"certFile": str(chain), "keyFile": str(key)}]}}
    (directory / "traefik.yml").write_text(json.dumps(tls))
    nodes.run("cert", "set", HOST, "--cert", str(chain), "--key", str(key))
    nodes.run("network", "create", "fast")
    usual = ("--mode", "global", "--image", TEST_IMAGE, "--no-resolve-image", "--network", "fast", *ON_HOST)
    labels = [word for name, value in LABELS.items() for word in ("--label", f"{name}={value}")]
    task = ("chroot", "/host", str(shutil.which("haproxy")), "-db", "-f", str(directory / "task.cfg"))
    nodes.run("svc", "create", "--name", "fast", "--route", f"{HOST}:80", *labels, *HEALTH, *usual, "--", *task)
    options = (
        f"--providers.swarm.endpoint=unix://{directory}/{{{{.Node.Hostname}}}}/docker.sock",
        "--providers.swarm.exposedByDefault=false",
        f"--providers.file.filename={directory}/traefik.yml",
        "--entrypoints.websecure.address=:443",
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
    )
    publish = ("--publish", f"published={PORTS['Traefik']},target=443,mode=host")
    nodes.run("svc", "create", "--name", "traefik", *publish, *usual, "--", "chroot", "/host", traefik, *options)
    client = Client(nodes, ca.root)
    for name, port in PORTS.items():
        wait_until(lambda port=port: all(client.list_serials(HOST, port=port)), f"{name} serves the tasks", READY_S)


def run_load(nodes: Lab, proxy: str, protocol: str, method: str, seconds: int, rate: float = 0) -> LoadResult:
    """Send requests to a proxy on all nodes: `rate` per second in total, or as many as it can serve."""
    pace = ("--rps", str(rate / CONNECTIONS_PER_NODE / len(nodes.on))) if rate else ()
    options = (
        *PROTOCOLS[protocol],
        *([f"--data={nodes.cluster.directory / 'body'}"] if method == "POST" else []),
        *pace,
        f"--clients={CONNECTIONS_PER_NODE}",
        "--warm-up-time=1",
        f"--duration={seconds}",
    )
    logs = {machine.address: nodes.cluster.directory / f"load-{name}" for name, machine in nodes.on.items()}
    clients = []
    for address, log in logs.items():
        log.unlink(missing_ok=True)
        target = (f"--connect-to={address}:{PORTS[proxy]}", f"--log-file={log}", f"https://{HOST}/")
        clients.append(
            subprocess.Popen([*nodes.client.inside, "h2load", *options, *target], stdout=subprocess.PIPE, text=True)
        )
    try:
        summaries = "".join(client.communicate(timeout=seconds + READY_S)[0] for client in clients)
    finally:
        for client in clients:
            client.kill()
    # Each line has the start time, the status and the duration in microseconds.
    lines = [line.split() for log in logs.values() for line in log.read_text().splitlines()]
    times_ms = [int(duration) / 1000 for _, status, duration in lines if status == "200"]
    # h2load counts a redirect as a success.
    failed = max(sum(map(int, re.findall(r"(\d+) failed", summaries))), len(lines) - len(times_ms))
    assert all(log.stat().st_size for log in logs.values()), f"{proxy} did not respond on every node:\n{summaries}"
    return LoadResult(
        len(times_ms) / seconds, statistics.median(times_ms), statistics.quantiles(times_ms, n=100)[98], failed
    )


def measure_memory_mb(nodes: Lab, traefik: str) -> dict[tuple[str, str], float]:
    """Return the memory per node, summed over a proxy's processes, for each proxy and each of `MEMORY_KINDS`."""
    programs = {Path(str(shutil.which("haproxy"))).resolve().name: "swarm", Path(traefik).name: "Traefik"}
    proxies = set()
    for name, machine in nodes.on.items():
        proxies.add(("swarm", machine.run("readlink", "/proc/self/ns/net").strip()))
        inside = [*nodes.container(name, "traefik"), "readlink", "/proc/self/ns/net"]
        proxies.add(("Traefik", subprocess.check_output(inside, text=True).strip()))
    totals: dict[tuple[str, str], float] = defaultdict(float)
    for process in Path("/proc").glob("[0-9]*"):
        try:
            proxy = programs.get((process / "exe").readlink().name, "")
            if (proxy, str((process / "ns/net").readlink())) in proxies:
                status = (process / "status").read_text()
                for kind, key in MEMORY_KINDS.items():
                    totals[proxy, kind] += int(status.partition(key)[2].split()[0]) * 1024 / 1e6 / len(nodes.on)
        except OSError:  # the process has exited, or is a kernel thread
            continue
    return dict(totals)  # a proxy that was not found must not count as 0 MB


def format_ratios(kind: str, loads: dict[str, dict[str, list[LoadResult]]]) -> str:
    """Format swarm's rate and median latency as ratios to Traefik's. For GET, add whether they meet the targets."""

    def compute_ratio(load: str, metric: str) -> float:
        pairs = zip(loads[load]["swarm"], loads[load]["Traefik"], strict=True)
        return float(statistics.median(getattr(ours, metric) / getattr(theirs, metric) for ours, theirs in pairs))

    rate, latency = compute_ratio("full load", "rate"), compute_ratio("same load", "median_ms")
    text = f"{kind}: {rate:.2f} of Traefik's rate, and {latency:.2f} of its median latency"
    if not kind.endswith("GET"):
        return text
    verdict = "met" if rate >= RATE_RATIO_MIN and latency <= LATENCY_RATIO_MAX else "missed"
    return f"{text} (target {verdict}: at least {RATE_RATIO_MIN}, and at most {LATENCY_RATIO_MAX})"


def compare_with_traefik(nodes: Lab, traefik: str, rounds: int, seconds: int) -> ProxyResults:
    """Load the two proxies alternately. Print each metric's median over the rounds, and return all results."""
    start_services(nodes, traefik)
    idle_mb = measure_memory_mb(nodes, traefik)
    loads: dict[str, dict[str, dict[str, list[LoadResult]]]] = {}
    print(f"{'':38}{'requests/s':>11}{'median ms':>11}{'p99 ms':>9}{'failed':>8}")
    for method, protocol in product(METHODS, PROTOCOLS):
        rate, kind = 0.0, f"{protocol} {method}"
        loads[kind] = {}
        for load in ("full load", "same load"):
            runs = [
                {proxy: run_load(nodes, proxy, protocol, method, seconds, rate) for proxy in PORTS}
                for _ in range(rounds)
            ]
            loads[kind][load] = {proxy: [run[proxy] for run in runs] for proxy in PORTS}
            rates = {proxy: statistics.median(run[proxy].rate for run in runs) for proxy in PORTS}
            for proxy in PORTS:
                median_ms = statistics.median(run[proxy].median_ms for run in runs)
                p99_ms = statistics.median(run[proxy].p99_ms for run in runs)
                failed = sum(run[proxy].failed for run in runs)
                title = f"{kind}, {load}, {proxy}"
                print(f"{title:38}{rates[proxy]:11,.0f}{median_ms:11.2f}{p99_ms:9.2f}{failed:8}", flush=True)
            # Latencies are comparable only at a rate that both proxies can sustain.
            rate = min(rates.values()) / 2
    for kind, rounds_by_load in loads.items():
        print(format_ratios(kind, rounds_by_load))
    loaded_mb = measure_memory_mb(nodes, traefik)
    for moment, memory_mb in (("before", idle_mb), ("after", loaded_mb)):
        for kind in MEMORY_KINDS:
            ours, theirs = memory_mb["swarm", kind], memory_mb["Traefik", kind]
            figures = f"{ours:.0f} MB, Traefik {theirs:.0f} MB ({ours / theirs:.2f})"
            print(f"{kind} memory per node {moment} the load: {figures}")
    return ProxyResults(loads, {kind: {proxy: loaded_mb[proxy, kind] for proxy in PORTS} for kind in MEMORY_KINDS})
