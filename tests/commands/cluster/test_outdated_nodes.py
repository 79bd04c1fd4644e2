"""Tests how `swarm node ls` and `swarm doctor` report nodes that run an older version."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import frozen

import swarm
from swarm.commands.cluster.nodes import list_nodes
from swarm.commands.common.context import Context
from swarm.commands.diagnostics.doctor import run_doctor
from swarm.commands.tables import format_node_notes
from swarm.model.alerts import Alert
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.specs import NodeDescription
from swarm.plan.doctor.facts import Check, Finding
from swarm.wire.messages.alerts import AlertList, ListAlerts
from swarm.wire.messages.control import ListNodes, NodeView
from swarm.wire.messages.doctor import ExaminationProgress


def make_views(*versions: tuple[str, int]) -> list[NodeView]:
    """Return the nodes `n0`, `n1` and so on, with these version numbers and protocol versions. The first one leads."""
    descriptions = [
        NodeDescription(f"n{index}", version=protocol, swarm_version=release)
        for index, (release, protocol) in enumerate(versions)
    ]
    return [NodeView(Node(NodeId(it.hostname), description=it), leader=it.hostname == "n0") for it in descriptions]


@frozen
class FakeDaemon(Context):
    """The daemon of node `n1`."""

    version: str = swarm.__version__
    views: tuple[NodeView, ...] = ()
    findings: tuple[Finding, ...] = ()
    alerts: tuple[Alert, ...] = ()

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        if isinstance(request, ListAlerts):
            return AlertList(self.alerts)
        status = SimpleNamespace(node_id="n1", hostname="n1", leader="n0", version=self.version)
        return self.views if isinstance(request, ListNodes) else status

    def stream(self, request: Any, timeout_s: Any = None, idle: Any = None) -> Iterator[Any]:
        yield ExaminationProgress(len(self.views), len(self.views), self.findings, is_done=True)


def read_findings(daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> list[tuple[str, str]]:
    with suppress(SystemExit):
        run_doctor(daemon, "", False)
    return [(finding["node"], finding["text"]) for finding in json.loads(capsys.readouterr().out)["findings"]]


@pytest.mark.parametrize(
    ("versions", "notes"),
    [
        ([], []),
        ([("0.2.0", 12)] * 2, []),
        ([("0.2.0", 12), ("", 12)], []),
        (
            [("0.9.0", 12), ("0.10.0", 12)],
            ["n0 is behind: it runs swarm 0.9.0 (protocol 12), while n1 runs swarm 0.10.0 (protocol 12)"],
        ),
        (
            [("0.1.0", 12), ("0.1.0", 10), ("", 6), ("", 6)],
            [
                "n1 is behind: it runs swarm 0.1.0 (protocol 10), while n0 runs swarm 0.1.0 (protocol 12)",
                "n2, n3 are behind: they run protocol 6, while n0 runs swarm 0.1.0 (protocol 12)",
            ],
        ),
        (
            [("", 12), *[("", 6)] * 10],
            ["n1, n2, n3, n4, n5, n6, n7, n8 and 2 more are behind: they run protocol 6, while n0 runs protocol 12"],
        ),
    ],
)
def test_notes_name_the_nodes_that_are_behind(versions: list[tuple[str, int]], notes: list[str]) -> None:
    never_registered = NodeView(Node(NodeId("new")))
    assert format_node_notes([*make_views(*versions), never_registered]) == tuple(f"note: {note}" for note in notes)


@pytest.mark.parametrize(
    ("socket", "version", "is_noted"),
    [("s", "0.1.0", True), ("s", swarm.__version__, False), ("s", "99.0", False), ("context:prod", "0.1.0", False)],
)
def test_only_an_older_local_daemon_needs_a_restart(
    socket: str, version: str, is_noted: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    views = tuple(make_views((version, 12), (version, 12)))
    text = f"this node's daemon runs swarm 0.1.0, but {swarm.__version__} is installed: restart the daemon"
    list_nodes(FakeDaemon(socket, version=version, views=views), stale=False)
    assert capsys.readouterr().err == (f"note: {text}\n" if is_noted else "")
    findings = read_findings(FakeDaemon(socket, "json", version=version, views=views), capsys)
    assert findings == ([("n1", text)] if is_noted else [])


def test_doctor_reports_an_early_leader_instead_of_the_upgraded_node(capsys: pytest.CaptureFixture[str]) -> None:
    reported = (Finding(Check.VERSION, "it runs swarm 0.2.0", "", "n1"), Finding(Check.CLOCK, "skew", "", "n1"))
    daemon = FakeDaemon("s", "json", views=tuple(make_views(("", 6), ("", 12))), findings=reported)
    assert read_findings(daemon, capsys) == [
        ("n1", "skew"),
        (
            "n0",
            "this node runs protocol 6, but n1 runs protocol 12: install that version here, then restart the daemon",
        ),
    ]


@pytest.mark.parametrize(("protocol", "count"), [(12, 1), (13, 0)])
def test_doctor_adds_the_alerts_that_an_older_leader_omits(
    protocol: int, count: int, capsys: pytest.CaptureFixture[str]
) -> None:
    alert = Alert("a", "release-failed", "shop", "shop", "it failed", Instant(1), 1)
    daemon = FakeDaemon("s", "json", views=tuple(make_views(("0.2.0", protocol))), alerts=(alert,))
    assert read_findings(daemon, capsys) == [("", "alert release-failed is firing: it failed")] * count
