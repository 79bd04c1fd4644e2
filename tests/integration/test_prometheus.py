"""Tests that a real Prometheus scrapes a real cluster, loads the alert rules, and evaluates every dashboard query."""

from __future__ import annotations

import json
import re
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from swarm.ports.network.free_ports import free_port
from swarm.testing.daemons import LocalCluster, local_cluster
from tests.conftest import TESTDATA

FILES = Path(__file__).parents[2] / "swarm/actors/web/files"
PATIENCE_S = 120
QUIET = frozenset(
    {"Tasks missing", "Entries that managers miss", "Age of the newest copy", "Copies missing", "Volumes blocked"}
    | {"Requests", "Server errors (5xx)", "Client errors (4xx)", "Latency, 99 %"}
    | {"Host certificates expire in", "Proxies running"}
)
"""The panels that are empty for a healthy cluster with one manager, no volumes and no routes. Their queries must be valid."""
CONFIG = """
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: ["%s"]
scrape_configs:
  - job_name: swarm
    static_configs: [{targets: %s}]
"""

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("prometheus"),
]


def test_the_rules_are_valid_and_fire(tmp_path: Path) -> None:
    rules = FILES / "alerts.yml"
    subprocess.run(["promtool", "check", "rules", str(rules)], check=True, capture_output=True)
    stories = tmp_path / "test.yml"
    stories.write_text((TESTDATA / "alerts_test.yml").read_text().replace("RULES", str(rules)))
    done = subprocess.run(["promtool", "test", "rules", str(stories)], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


class Prometheus:
    """A client for a Prometheus server that scrapes the test nodes."""

    def __init__(self, port: int) -> None:
        self.url = f"http://127.0.0.1:{port}/api/v1"

    def get(self, path: str) -> Any:
        """Send an API request and return the `data` field of the response."""
        with urllib.request.urlopen(f"{self.url}/{path}", timeout=30) as answer:
            return json.load(answer)["data"]

    def query(self, expression: str) -> list[Any]:
        """Return the current result of a PromQL expression."""
        found: list[Any] = self.get(f"query?query={quote(expression, safe='')}")["result"]
        return found

    def until(self, expression: str) -> None:
        """Wait until a PromQL expression has a non-empty result."""
        give_up_at = time.monotonic() + PATIENCE_S
        while not self._found(expression):
            assert time.monotonic() < give_up_at, f"no result: {expression}"
            time.sleep(0.5)

    def _found(self, expression: str) -> bool:
        try:
            return bool(self.query(expression))
        except OSError as error:  # The server is still starting.
            if isinstance(error, urllib.error.HTTPError):
                error.close()  # It holds the response, and warns if it is collected while open.
            return False


@pytest.fixture(scope="module")
def cluster() -> Iterator[tuple[LocalCluster, list[str]]]:
    ports = [free_port(), free_port()]
    with local_cluster() as cluster:
        cluster.start("m", "manager", "--http", str(ports[0]))
        cluster.start("w", "worker", "--http", str(ports[1]))
        cluster.run("svc", "create", "--name", "web", "--replicas", "2", "--", "sleep", "600", node="m")
        yield cluster, [f"127.0.0.1:{port}" for port in ports]


@pytest.fixture(scope="module")
def prometheus(
    cluster: tuple[LocalCluster, list[str]], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Prometheus]:
    directory, port = tmp_path_factory.mktemp("prometheus"), free_port()
    config = directory / "prometheus.yml"
    config.write_text(CONFIG % (FILES / "alerts.yml", json.dumps(cluster[1])))
    command = ["prometheus", f"--config.file={config}", f"--storage.tsdb.path={directory}/data"]
    with (directory / "log").open("w") as log:
        server = subprocess.Popen([*command, f"--web.listen-address=127.0.0.1:{port}"], stderr=log)
        try:
            yield Prometheus(port)
        finally:
            server.terminate()
            server.wait()


def test_every_node_is_scraped_in_openmetrics(prometheus: Prometheus) -> None:
    prometheus.until('count(up{job="swarm"} == 1) == 2')
    targets = prometheus.get("targets")["activeTargets"]
    assert [target["lastError"] for target in targets] == ["", ""]
    units = {name: about[0]["unit"] for name, about in prometheus.get("metadata").items()}
    assert units["swarm_raft_flush_duration_seconds"] == "seconds", "only OpenMetrics has units"
    prometheus.until('swarm_service_tasks_running{service="web"} == 2')


def test_every_rule_can_be_evaluated(prometheus: Prometheus) -> None:
    prometheus.until("swarm_node_ready")
    give_up_at = time.monotonic() + PATIENCE_S
    while True:
        (group,) = prometheus.get("rules")["groups"]
        health = {rule["health"] for rule in group["rules"]}
        if "unknown" not in health or time.monotonic() > give_up_at:
            break
        time.sleep(0.5)
    assert health == {"ok"}


def test_dashboard_panels_return_data(prometheus: Prometheus) -> None:
    dashboard = json.loads((FILES / "dashboard.json").read_text())
    values = {"$job": "swarm", "$service": ".*", "$instance": ".*", "$__rate_interval": "1m"}
    prometheus.until("rate(swarm_loop_delay_seconds_count[1m])")
    for panel in dashboard["panels"]:
        for target in panel.get("targets", ()):
            expression = target["expr"]
            for name, value in values.items():
                expression = expression.replace(name, value)
            assert "$" not in expression
            if panel["title"] in QUIET:
                prometheus.query(expression)
            else:
                prometheus.until(expression)


def test_dashboard_variables_have_values(prometheus: Prometheus) -> None:
    dashboard = json.loads((FILES / "dashboard.json").read_text())
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            found = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["definition"])
            assert found is not None
            prometheus.until(f"count by ({found[2]}) ({found[1].replace('$job', 'swarm')})")


def test_node_serves_the_alert_rules_and_dashboard_for_its_version(cluster: tuple[LocalCluster, list[str]]) -> None:
    for name in ("alerts.yml", "dashboard.json"):
        with urllib.request.urlopen(f"http://{cluster[1][1]}/metrics/{name}", timeout=30) as answer:
            assert answer.read() == (FILES / name).read_bytes()
