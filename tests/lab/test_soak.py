"""Runs 1,000 deploys, 5,000 scheduled runs and a crash loop on a manager and a worker, whose usage must level off.

`SWARM_SOAK_SCALE=0.2` runs a fifth of that. The samples are kept in `soak.jsonl`, beside the lab's logs.
"""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any

import pytest

from swarm.plan.ingress.last_rules import LAST_RULES_MAX
from tests.lab.cluster import Cluster
from tests.lab.images import build_busybox
from tests.lab.machines import Node
from tests.lab.sites import CONTAINER, DOMAIN, build_site, deploy_stack, prepare_cluster
from tests.lab.usage import list_own_processes
from tests.leveling import Sample, find_growth, split_in_thirds

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(3 * 3600)]

SCALE = float(os.environ.get("SWARM_SOAK_SCALE", "1"))
DEPLOYS, RUNS = round(1000 * SCALE), round(5000 * SCALE)
SITES, JOBS = 5, 8
HOSTS_PER_DEPLOY = LAST_RULES_MAX // 50
"""The number of hosts that a deploy replaces. A stack remembers its former hosts, and each step of a release writes them
to the Raft log. That history is then full after 50 deploys of each site, which is within the first third of the run.
"""
SAMPLE_INTERVAL_S = 10.0
STALL_S = 300.0
"""Seconds without progress after which the test fails."""
TOLERANCES = {
    "daemon MB": 3,
    "helpers MB": 20,
    "descriptors": 15,
    "threads": 6,
    "processes": 3,
    "proxies": 1,
    "containers": 8,
    "devices": 6,
    "mounts": 12,
    "nft lines": 50,
    "state MB": 2,
    "state files": 25,
    "engine MB": 5,
}
"""The growth that is accepted over a third of the run: 333 deploys and 1,667 runs."""
# The logs of the daemon and the proxy are left out: they are rotated at a size that this test does not reach.
_COMMANDS = {
    "containers": "ls /var/lib/docker/containers | wc -l",
    "devices": "ls /sys/class/net | wc -l",
    "mounts": "wc -l </proc/mounts",
    "nft lines": "nft list ruleset | wc -l",
    "state MB": "du -cm --exclude='swarm.log*' --exclude='proxy.log*' /var/lib/swarm /run/swarm | tail -n 1 | cut -f 1",
    "state files": "find /var/lib/swarm /run/swarm | wc -l",
    "engine MB": "du -sxm /var/lib/docker | cut -f 1",
}


def measure_node(node: Node) -> dict[str, float]:
    daemon, *helpers = list_own_processes(node)
    values = {
        "daemon MB": round(daemon.resident_mb, 1),
        "helpers MB": round(sum(helper.resident_mb for helper in helpers), 1),
        "descriptors": daemon.descriptors,
        "threads": daemon.threads,
        "processes": len(helpers),
        "proxies": sum(helper.name == "haproxy" for helper in helpers),
        **dict(zip(_COMMANDS, map(int, node.run("; ".join(_COMMANDS.values())).split()), strict=True)),
    }
    return {f"{node.name} {name}": value for name, value in values.items()}


def place_service(number: int) -> dict[str, Any]:
    """Return the keys of `deploy` that pin a service, because usage that moves between the nodes would look like growth."""
    return {"placement": {"constraints": [f"node.role == {'worker' if number % 2 else 'manager'}"]}}


def build_background_stack() -> dict[str, Any]:
    """Return the scheduled jobs and the crash loop. Each of their containers appends one byte to a file."""
    container = CONTAINER | {"volumes": ["/mnt/shared:/shared"]}
    job = container | {"command": "sh -c 'echo >>/shared/runs'", "x-schedule": "@every 1s"}
    crash = container | {
        "command": "sh -c 'until [ -s /shared/deploys ]; do sleep 1; done; echo | tee -a /shared/crashes; exit 1'",
        "deploy": place_service(1) | {"restart_policy": {"delay": "3s"}},
    }
    jobs = {f"job{number}": job | {"deploy": place_service(number)} for number in range(JOBS)}
    return {"services": {"crash": crash, **jobs}}


class Workload:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.ended = threading.Event()

    def count(self, name: str) -> int:
        path = self._cluster.lab.shared / name
        return path.stat().st_size if path.exists() else 0

    def keep_deploying(self, site: int) -> None:
        """Replace a site's web task and route again and again. Site 0 is instead created and removed under new names."""
        for version in count():
            # Keep pace with the scheduled runs, so that every third of the test has the same load.
            while self.count("deploys") / DEPLOYS > self.count("runs") / RUNS and not self.ended.wait(0.2):
                pass
            if self.ended.is_set():
                return
            name = f"site{site}" if site else f"preview{version}"
            compose = build_site(name, at_most_one=site == 1)
            web = compose["services"]["web"]
            web["x-routes"] += [f"{name}-{version}-{number}.{DOMAIN}:8000" for number in range(HOSTS_PER_DEPLOY)]
            web["environment"] = {"VERSION": str(version)}
            web["deploy"] = place_service(site) | {"update_config": {"monitor": "1s"}}
            deploy_stack(self._cluster, name, compose if site else {"services": {"web": web}})
            host = f"{name}.{DOMAIN}"
            curl = f"curl -fsS --retry 3 --cacert /tmp/cert --resolve {host}:443:127.0.0.1 https://{host}/hostname"
            self._cluster.managers[0].run(curl)
            if not site:
                self._cluster.run("stack", "rm", name)
            with (self._cluster.lab.shared / "deploys").open("a") as file:
                file.write("\n")


def run_workload(cluster: Cluster) -> list[Sample]:
    """Run the whole workload, print its progress, and return the samples."""
    workload, samples = Workload(cluster), list[Sample]()
    progress, started_at = 0.0, time.monotonic()
    progressed_at = started_at
    with ThreadPoolExecutor(SITES) as threads, (cluster.lab.logs / "soak.jsonl").open("w") as record:
        deployers = [threads.submit(workload.keep_deploying, site) for site in range(SITES)]
        try:
            while progress < 1 and not any(deployer.done() for deployer in deployers):
                time.sleep(SAMPLE_INTERVAL_S)
                samples.append({name: value for node in cluster.nodes for name, value in measure_node(node).items()})
                counts = {name: workload.count(name) for name in ("deploys", "runs", "crashes")}
                if (reached := min(counts["deploys"] / DEPLOYS, counts["runs"] / RUNS)) > progress:
                    progress, progressed_at = reached, time.monotonic()
                assert time.monotonic() - progressed_at < STALL_S, f"the workload has stalled at {counts}"
                print(json.dumps({**counts, **samples[-1]}), file=record, flush=True)
                done = ", ".join(f"{number} {name}" for name, number in counts.items())
                print(f"{time.monotonic() - started_at:5.0f} s {progress:4.0%}  {done}", flush=True)
        finally:
            workload.ended.set()
    for deployer in deployers:
        deployer.result()
    assert workload.count("crashes") > len(samples) / 2, "the crash loop did not last"
    return samples


def test_usage_levels_off(start_cluster: Callable[..., Cluster], capsys: pytest.CaptureFixture[str]) -> None:
    cluster = start_cluster(1, 1, images=[build_busybox()])
    prepare_cluster(cluster)
    cluster.run("cluster", "update", "--snapshot-interval", "1000")  # so that every third has several snapshots
    deploy_stack(cluster, "background", build_background_stack())
    with capsys.disabled():
        samples = run_workload(cluster)
        print("The minimum in each third:")
        for name in samples[0]:
            print(f"{name:<16}", *(f"{min(third):8g}" for third in split_in_thirds(samples, name)))
    assert find_growth(samples, lambda name: TOLERANCES[name.partition(" ")[2]]) == {}
