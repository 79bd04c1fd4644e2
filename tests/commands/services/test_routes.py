"""Tests for the route flags of `svc create` and `svc update`, and for the display of routes."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.commands.services.fields import build_spec_fields
from swarm.commands.services.spec import build_new_spec, build_updated_spec
from swarm.commands.tables import format_service_row
from swarm.model.ids import FileNumber, ServiceId
from swarm.model.objects import Service
from swarm.wire.messages.control import ServiceView

WEB = build_new_spec({"name": "web", "route": ["a.example:80,auth=logins", "a.example/api:81"]}, ["serve"])


@pytest.mark.parametrize(
    ("flags", "routes"),
    [
        ({"replicas": 3}, "a.example:80,auth=logins; a.example/api:81"),
        (
            {"route_add": ["A.example/api/:82", "b.example:80"]},
            "a.example:80,auth=logins; a.example/api:82; b.example:80",
        ),
        ({"route_rm": ["A.example."]}, "a.example/api:81,auth=logins"),
        ({"route_rm": ["a.example"], "route_add": ["a.example:80"]}, "a.example/api:81; a.example:80"),
        ({"route_add": ["a.example:82,auth=staff"]}, "a.example:82,auth=staff; a.example/api:81"),
        ({"route_add": ["a.example:80", "a.example/api:81,auth=logins"]}, "a.example:80; a.example/api:81,auth=logins"),
        ({"route_rm": ["a.example/api:81", "a.example:80,auth=logins"]}, ""),
        ({"label_add": ["swarm.routes=b.example:80,c.example:80"]}, "b.example:80; c.example:80"),
        ({"label_add": ["swarm.routes="]}, ""),
    ],
)
def test_update_changes_only_the_named_routes(flags: dict[str, Any], routes: str) -> None:
    spec = build_updated_spec(WEB, flags, [])
    assert (dict(build_spec_fields(spec))["Routes"], spec.labels) == (routes, {})


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"route_rm": ["a.example:81"]}, "no such entry"),
        ({"route_add": ["a.example:82"]}, "would leave a.example without its auth rule"),
        ({"route_rm": ["https://a.example"]}, "--route-rm 'https://a.example': write HOST"),
        ({"route_add": ["b.example:80", "b.example:81"]}, "b.example is given twice"),
        ({"label_add": ["swarm.routes=b.example"]}, "label swarm.routes: route 'b.example'"),
    ],
)
def test_invalid_flag_is_refused(flags: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        build_updated_spec(WEB, flags, [])


def test_untouched_route_keeps_the_version_of_its_secret() -> None:
    pinned = evolve(WEB.routes[0], auth_number=FileNumber(2))
    assert build_updated_spec(evolve(WEB, routes=(pinned,)), {"route_add": ["b.example:80"]}, []).routes[0] == pinned


def test_service_list_names_the_first_routes_after_the_ports() -> None:
    flags = {"name": "web", "publish": ["8080:80"], "route": ["a.example/api:80", "b:80,tls=off", "c:80", "d:80"]}
    row = format_service_row(ServiceView(Service(ServiceId("id"), build_new_spec(flags, ["serve"])), 0, 0))
    assert row[-1] == "8080:80/tcp, https://a.example/api, http://b, +2 more"


def test_moving_a_route_to_another_path_keeps_the_rules_of_its_host() -> None:
    protected = evolve(WEB.routes[0], auth_number=FileNumber(2), allow=("10.0.0.0/8",))
    flags = {"route_rm": ["a.example"], "route_add": ["a.example/app:80"]}
    assert build_updated_spec(evolve(WEB, routes=(protected,)), flags, []).routes == (evolve(protected, path="/app"),)


@pytest.mark.parametrize("value", ["a.example:80", "/api, /admin"])
def test_label_stored_by_an_earlier_release_stays_a_label(value: str) -> None:
    stored = evolve(WEB, routes=(), labels={"swarm.routes": value})
    updated = build_updated_spec(stored, {"label_add": ["team=shop"]}, [])
    assert (updated.labels, updated.routes) == ({"swarm.routes": value, "team": "shop"}, ())
    converted = build_updated_spec(stored, {"label_add": ["swarm.routes=a.example:80"]}, [])
    assert (converted.labels, [route.host for route in converted.routes]) == ({}, ["a.example"])
