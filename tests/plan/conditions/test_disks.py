"""Tests that doctor, the alerts and the metrics share one threshold for a nearly full disk."""

from __future__ import annotations

import pytest

from benchmarks.scrape import STATUS
from swarm.actors.meters import Histogram
from swarm.actors.web.exposition import render_metrics
from swarm.actors.web.families import collect_node_metrics
from swarm.plan.conditions.disks import select_low_disks
from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.doctor.host_findings import check_host
from swarm.ports.system.own_usage import DaemonUsage


@pytest.mark.parametrize(
    ("size_gib", "free_gib", "is_low"),
    [(100, 5, True), (100, 11, False), (5, 0.8, False), (5, 0.4, True), (4000, 50, False)],
)
def test_surfaces_agree_on_a_nearly_full_disk(size_gib: int, free_gib: float, is_low: bool) -> None:
    space = {"size_bytes": size_gib << 30, "free_bytes": int(free_gib * 2**30)}
    facts = MachineFacts(directory="/state", **space)
    families = collect_node_metrics(STATUS, "", DaemonUsage(**space), {}, Histogram((1.0,)))
    assert bool(select_low_disks([facts.disk], ())) == bool([*check_host(facts, "a", is_manager=False)]) == is_low
    assert f"\nswarm_state_disk_low {is_low:d}" in render_metrics([*families], openmetrics=False)
