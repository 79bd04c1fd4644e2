"""Tests the syntax of route options and scopes in flags, labels and Compose files, and of maintenance pages."""

from __future__ import annotations

import pytest

from swarm.commands.compose.export import dump_compose_yaml
from swarm.commands.compose.routes import export_route
from swarm.model.ingress.label import split_routes_label
from swarm.model.ingress.maintenance import PAGE_BYTES_MAX, prepare_page
from swarm.model.ingress.syntax import format_route, parse_route
from swarm.model.rules.route_rules import find_route_conflicts
from swarm.model.rules.spec_changes import describe_route_changes
from tests.commands.compose.test_routes import list_routes, read_files

ROUTE = "a.test/api:80,allow=10.0.0.0/8,allow_scope=/a,allow_scope=/b,strip_prefix=on,timeout=1m30s,compress=on"


def test_options_survive_every_format() -> None:
    route = parse_route(ROUTE.replace("/a,", "/B/,allow_scope=/a,").replace("1m30s", "90"))
    assert (route.allow_scope, route.strips_prefix, route.timeout_s, route.compresses) == (("/a", "/b"), True, 90, True)
    assert format_route(route) == ROUTE
    assert split_routes_label(f"{ROUTE},b.test:80") == [ROUTE, "b.test:80"]
    exported = dump_compose_yaml({"services": {"web": {"image": "x", "x-routes": [export_route(route)]}}})
    assert list_routes(read_files(exported)) == [ROUTE]


def test_override_file_inherits_a_scope_only_with_its_rule() -> None:
    def merge(route: str) -> list[str]:
        base = "services: {web: {image: x, x-routes: ['a.test:80,allow=10.0.0.0/8,allow_scope=/a']}}"
        return list_routes(read_files(base, f"services: {{web: {{x-routes: [{route}]}}}}"))

    assert merge("'a.test:81'") == ["a.test:81,allow=10.0.0.0/8,allow_scope=/a"]
    assert merge("'a.test:80,allow=10.1.0.0/16'") == ["a.test:80,allow=10.1.0.0/16"]
    assert merge("{host: a.test, port: 80, allow: !reset []}") == ["a.test:80"]


def test_plan_names_each_changed_option() -> None:
    assert describe_route_changes([parse_route("a.test/api:80,allow=10.0.0.0/8")], [parse_route(ROUTE)]) == [
        "route a.test/api allow_scope /a, /b and strip_prefix on and timeout default to 1m30s and compress on"
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a.test:80,strip_prefix=on", "needs a path"),
        ("a.test/a:80,strip_prefix=/a", "use on or off"),
        ("a.test:80,timeout=0", "between 1s and 24h"),
        ("a.test:80,timeout=25h", "between 1s and 24h"),
        ("a.test:80,timeout=never", "not a duration"),
        ("a.test:80,protocol=h2c,compress=on", "needs protocol http"),
        ("a.test,redirect=b.test,timeout=5s", "reaches no task"),
        ("a.test:80,auth=x,allow_scope=/a", "add allow to the same route"),
        ("a.test:80,auth=x,auth_scope=", "is empty"),
        ("a.test:80,auth=x,auth_scope=/", "omit it"),
        ("a.test:80,auth=x,auth_scope=admin", "must begin with a slash"),
        ("a.test:80,auth=x,auth_scope=/admin/*", "cannot have a wildcard"),
        ("a.test:80,auth=x,auth_scope=/é", "ASCII"),
    ],
)
def test_invalid_option_is_refused(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_route(text)


def test_routes_of_one_service_cannot_differ_in_scope() -> None:
    routes = [parse_route(f"a.test{path}:80,auth=x,auth_scope={path}") for path in ("/a", "/b")]
    (problem,) = find_route_conflicts(routes)
    assert "repeat auth_scope for each path" in problem


def test_line_breaks_of_a_page_keep_their_effect() -> None:
    page = b"\xef\xbb\xbf<p\r\nid=a>b\nc<SCRIPT\ndefer>// <pre>\nd</script>\n<pre>e\nf</pre>\n<preview>\ng\n"
    assert prepare_page(page) == "<p id=a>b c<SCRIPT defer>// <pre>\u2028d</script> <pre>e&#10;f</pre> <preview> g"


@pytest.mark.parametrize("page", [b"", b"\n", b"\x89PNG", "<p>".encode("utf-16-le"), b"x" * (PAGE_BYTES_MAX + 1)])
def test_unusable_page_is_refused(page: bytes) -> None:
    with pytest.raises(ValueError, match="the page"):
        prepare_page(page)
