"""Tests clusters whose machines have different firewalls and Debian releases. `pytest -s` shows the tables."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.lab.cluster import Cluster
from tests.lab.distributions.firewalls import BEFORE
from tests.lab.distributions.suites import SUITES, build_suite_tree
from tests.lab.distributions.table import IMAGE, fill_table
from tests.lab.images import build_busybox
from tests.lab.machines import open_lab
from tests.lab.packages import BUILD_NEEDS, build_package
from tests.lab.trees import Tree, build_tree

pytestmark = pytest.mark.lab

FIREWALLS = {"ufw": "bookworm", "firewalld": "trixie", "legacy": "bookworm", "nftables": "trixie"}
"""The release on which the whole table tests each firewall."""


@contextmanager
def open_mixed_cluster(trees: Mapping[str, Path], managers: int, package: Path | None = None) -> Iterator[Cluster]:
    """Form a cluster from trees by machine name. A name also selects the machine's firewall."""
    image = build_busybox(IMAGE)
    with open_lab(f"distributions-{len(trees)}") as lab:
        nodes = [lab.add_machine(name, tree, BEFORE.get(name, "")) for name, tree in trees.items()]
        for node in nodes:
            node.load_images(image)
            if package:
                shutil.copy(package, lab.shared / "swarm.deb")
                node.run("dpkg --install /mnt/shared/swarm.deb")
        cluster = Cluster(lab, nodes[:managers], nodes[managers:])
        cluster.form()
        yield cluster


def test_everything_works_on_debian_13_with_the_documented_nftables_rules_and_legacy_iptables() -> None:
    with open_mixed_cluster(dict.fromkeys(("nftables", "legacy"), build_tree(Tree.NODE)), managers=1) as cluster:
        assert "policy drop" in cluster.lab["nftables"].run("nft list chain inet filter input")
        assert "legacy" in cluster.lab["legacy"].run("iptables --version")
        table = fill_table(cluster)
        assert {node.name: table.list_failures(node) for node in cluster.nodes} == {"nftables": [], "legacy": []}


@pytest.mark.soak
@pytest.mark.timeout(7200)
@pytest.mark.needs(*BUILD_NEEDS)
def test_doctor_reports_every_release_and_firewall_on_which_something_fails() -> None:
    trees = {name: build_suite_tree(FIREWALLS.get(name, name)) for name in (*SUITES, *FIREWALLS)}
    with open_mixed_cluster(trees, managers=3, package=build_package()) as cluster:
        table, unreported = fill_table(cluster), []
        findings = [one for one in table.json("doctor")["findings"] if not one["is_suggestion"]]
        for node in filter(table.list_failures, cluster.nodes):
            failures = table.list_failures(node)
            names = {node.name, *" ".join(failures).split()}  # includes the machines that this one cannot reach
            reports = [f"doctor: {it['text']}; {it['remedy']}" for it in findings if names & {it["on"], *it["peers"]}]
            print(node.name, *failures, *reports, sep="\n  ")
            if not reports:
                unreported.append(node.name)
        assert not unreported
