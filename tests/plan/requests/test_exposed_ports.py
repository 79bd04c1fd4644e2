"""Tests the warnings about published ports that expose a database or bypass a route's rules."""

from __future__ import annotations

import pytest

from swarm.model.specs import Port, Route, ServiceSpec
from swarm.model.states import PortProtocol
from tests.plan.requests.world import World, check_spec, web

OPEN, RESTRICTED = Route("a.example", 80), Route("a.example", 80, allow=("10.0.0.0/8",))


def list_warnings(spec: ServiceSpec, old_spec: ServiceSpec | None = None) -> list[str]:
    return [text for text in check_spec(World().store, spec, old_spec) if "is published to" in text]


@pytest.mark.parametrize(
    ("port", "warns"),
    [
        (Port(5432, 15432), True),
        (Port(6379), True),
        (Port(5432, 5432, address="0.0.0.0"), True),
        (Port(5432, 5432, address="127.0.0.1"), False),
        (Port(5432, 5432, address="10.0.0.1"), False),
        (Port(5432, 5432, PortProtocol.UDP), False),
        (Port(80, 5432), False),
    ],
)
def test_database_port_on_all_addresses_warns_only_when_it_is_added(port: Port, warns: bool) -> None:
    spec = web(ports=(port,))
    assert len(list_warnings(spec)) == len(list_warnings(spec, web())) == warns
    assert not list_warnings(spec, spec)


@pytest.mark.parametrize(
    ("route", "port", "warns"),
    [
        (RESTRICTED, Port(80, 8080), True),
        (Route("a.example", 80, auth="logins"), Port(80, 8080), True),
        (Route("a.example", 80, auth="logins", auth_scope=("/admin",)), Port(80, 8080), True),
        (RESTRICTED, Port(22, 2222), False),
        (RESTRICTED, Port(80, 8080, address="127.0.0.1"), False),
        (OPEN, Port(80, 8080), False),
    ],
)
def test_bypass_of_a_rule_warns_whichever_is_added_last(route: Route, port: Port, warns: bool) -> None:
    spec = web(routes=(route,), ports=(port,))
    for old_spec in (None, web(routes=(route,)), web(routes=(OPEN,), ports=(port,))):
        assert len(list_warnings(spec, old_spec)) == warns
    assert not list_warnings(spec, spec)
