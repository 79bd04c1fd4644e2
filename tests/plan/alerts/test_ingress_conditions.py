"""Tests the alerts and events about ingress nodes and the certificates of routed hosts."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.docker_api.event_json import convert_events
from swarm.model.certificates import CertificateProblem, HostCertificate
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.states import NodeState
from swarm.plan.cluster_events import build_events
from tests.plan.ingress.route_failures import DAY, HOST, ROUTE, RouteWorld


def list_firing(world: RouteWorld) -> list[str]:
    return sorted(f"{alert.kind} {alert.name}" for alert in world.store.alerts.list_firing())


@pytest.mark.parametrize("days", [90, 160 / 24])
def test_thresholds_are_fractions_of_the_lifetime(days: float) -> None:
    world = RouteWorld()
    world.issue_certificate(days=days, days_left=0.112 * days, problem="the CA is down", failing_since=world.now)
    world.pass_time(0.009 * days * DAY)
    world.new_leader()
    assert list_firing(world) == []
    world.pass_time(0.002 * days * DAY)
    assert list_firing(world) == [f"renewal-failed {HOST}"]
    world.pass_time(0.002 * days * DAY)
    assert list_firing(world) == [f"certificate-expiring {HOST}", f"renewal-failed {HOST}"]
    assert all(alert.text.endswith(": the CA is down") for alert in world.store.alerts.all())
    world.issue_certificate(days=days, days_left=days)
    world.run()
    assert (list_firing(world), len(world.store.alerts.all())) == ([], 2)


def test_host_without_dns_raises_no_alert() -> None:
    world = RouteWorld()
    world.put_certificate(problem="no address", problem_kind=CertificateProblem.NO_DNS, failing_since=world.now)
    world.pass_time(30 * DAY)
    assert list_firing(world) == []


def test_only_certificates_in_use_raise_alerts() -> None:
    world = RouteWorld()
    world.issue_certificate(days_left=1)
    world.issue_certificate("*.example.org", days_left=1, is_custom=True)
    world.pass_time(300)
    assert list_firing(world) == [f"certificate-expiring {HOST}"]
    world.issue_certificate("*.example.com", is_custom=True)
    world.run()
    assert list_firing(world) == []
    world.change_routes(evolve(ROUTE, host="a.example.org"))
    world.pass_time(300)
    assert list_firing(world) == ["certificate-expiring *.example.org"]
    world.issue_certificate("a.example.org", is_custom=True)
    world.run()
    assert list_firing(world) == []


def test_node_alert_follows_the_proxy_the_constraint_and_the_routes() -> None:
    world = RouteWorld()
    world.pass_time(120)
    world.describe_nodes("w2", proxy_error="port 80 is in use")
    world.pass_time(50)
    assert list_firing(world) == []
    world.pass_time(20)
    assert [alert.text for alert in world.store.alerts.list_firing()] == ["w2 serves no routes: port 80 is in use"]
    world.set_node("w2", state=NodeState.DISCONNECTED)
    world.pass_time(70)
    assert list_firing(world) == ["ingress-down w2"]
    world.set_node("w2", state=NodeState.READY)
    world.configure(constraints=("node.hostname==w1",))
    world.run()
    assert list_firing(world) == []
    world.change_routes()
    world.configure()
    world.describe_nodes("w2", proxy_error="", version=Feature.ROUTES - 1)
    world.pass_time(70)
    assert list_firing(world) == []
    world.add_service("blog", evolve(ROUTE, hidden_port=61_001))
    world.pass_time(70)
    assert list_firing(world) == ["ingress-down w2"]
    world.describe_nodes("w2", version=Feature.ROUTES)
    world.pass_time(70)
    assert list_firing(world) == []


def test_certificate_events_skip_retries_and_contain_no_key() -> None:
    world = RouteWorld()
    no_dns: dict[str, Any] = {"problem": "no address", "problem_kind": CertificateProblem.NO_DNS}
    limited: dict[str, Any] = {"problem_kind": CertificateProblem.RATE_LIMIT}
    steps: list[tuple[dict[str, Any] | None, list[str]]] = [
        ({}, []),
        (None, []),
        (no_dns, ["fail"]),
        ({**limited, "problem": "next attempt at 14:20"}, ["fail"]),
        ({**limited, "problem": "next attempt at 15:20", "failures": 1}, []),
        ({**no_dns, "failures": 1}, []),
        ({"chain": "1"}, ["issue"]),
        ({"chain": "1", "renew_at": 5.0}, []),
        ({"chain": "1", **no_dns}, ["fail"]),
        ({"chain": "2"}, ["renew"]),
        ({"chain": "3", "is_custom": True}, ["set"]),
        ({}, ["remove"]),
        ({"chain": "4"}, ["issue"]),
        (None, ["remove"]),
    ]
    before = None
    for fields, actions in steps:
        after = None if fields is None else HostCertificate(HOST, key="PRIVATE", **fields)
        events = list(build_events(world.store, [Event(Kind.CERTIFICATE, before, after)], world.now))
        assert [(it.subject, it.name, it.action) for it in events] == [("certificate", HOST, it) for it in actions]
        assert "PRIVATE" not in repr(events) and not list(convert_events(events))
        before = after
