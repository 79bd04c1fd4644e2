"""Tests for the syntax and validation of routes, including the guarantee that no route can inject text into HAProxy."""

from __future__ import annotations

import re
from contextlib import suppress

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.canonical_form import canonicalize_spec, keep_stored_notation
from swarm.model.ids import FileNumber
from swarm.model.ingress.label import add_routes_label, apply_routes_label, split_routes_label
from swarm.model.ingress.syntax import format_route, parse_route
from swarm.model.ingress.validation import RANGES_PER_ROUTE_MAX, ROUTES_PER_SERVICE_MAX, find_route_problem
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.rules.validate import find_settings_problems, find_spec_problems
from swarm.model.specs import (
    ClusterSettings,
    IngressSettings,
    ProcessSpec,
    ReplicatedJob,
    Route,
    RouteProtocol,
    ServiceSpec,
    TaskSpec,
)

BARE = ServiceSpec("web", TaskSpec(ProcessSpec(("serve",))))


def make_spec(*texts: str) -> ServiceSpec:
    return evolve(BARE, routes=tuple(map(parse_route, texts)))


EXAMPLES = {
    "shop.example.com:8000": Route("shop.example.com", 8000),
    "Shop.Example.COM./Api/v1/:80": Route("shop.example.com", 80, "/Api/v1"),
    "example.com/:80": Route("example.com", 80),
    "*.example.com:80": Route("*.example.com", 80),
    "*.Bücher.example:80": Route("*.xn--bcher-kva.example", 80),
    "straße.example/größe/%c3%a9:80": Route("xn--strae-oqa.example", 80, "/gr%C3%B6%C3%9Fe/%C3%A9"),
    "localhost:80": Route("localhost", 80),
    "192.0.2.7:80,tls=off": Route("192.0.2.7", 80, has_tls=False),
    "www.example.com,redirect=Example.com.": Route("www.example.com", redirect="example.com"),
    "port=9000, host=a.example, path=/rpc, protocol=H2C, share=10%": Route(
        "a.example", 9000, "/rpc", RouteProtocol.H2C, 10
    ),
    "a.example:80,auth=logins,allow=192.0.2.7,allow=2001:DB8:0::/32,allow=192.0.2.7/32": Route(
        "a.example", 80, auth="logins", allow=("192.0.2.7/32", "2001:db8::/32")
    ),
}


@pytest.mark.parametrize(("text", "route"), EXAMPLES.items())
def test_route_is_normalized_and_survives_formatting(text: str, route: Route) -> None:
    assert parse_route(text) == route == parse_route(format_route(route))
    assert find_spec_problems(evolve(BARE, routes=(route,))) == []


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "host is empty"),
        ("port=80", "the host is missing"),
        ("a.example", "the port on which the tasks listen is missing"),
        ("a.example:0", "is missing"),
        ("a.example:65536", "between 1 and 65535"),
        ("a.example:٨٠", "is not a number"),
        ("https://a.example:80", "without a scheme"),
        ("a.example:80/api", "the port comes last"),
        ("a.example:443:80", "with one port"),
        ("[::1]:80", "cannot be IPv6"),
        ("a.example:80,b.example:80", "give each route separately"),
        ("a.example:80,port=81", "port is given twice"),
        ("a.example:80,sticky=1", "unknown key 'sticky'"),
        ("a_b.example:80", "is not valid"),
        ("-a.example:80", "is not valid"),
        ("a..example:80", "is not valid"),
        ("a.example..:80", "is not valid"),
        ("☃\u200d.example:80", "is not valid"),
        ("a" * 64 + ".example:80", "1 to 63"),
        ("a." * 126 + "ab:80", "has 254 characters"),
        ("*:80", "whole first label"),
        ("a.*.example.com:80", "whole first label"),
        ("*.com:80", "top-level domain"),
        ("192.0.2.7:80", "add tls=off"),
        ("192.0.2:80,tls=off", "neither a host name nor"),
        ("*.192.0.2.7:80,tls=off", "neither a host name nor"),
        ("a.example/api/*:80", "matches everything below"),
        ("a.example/a//b:80", "segment"),
        ("a.example//:80", "segment"),
        ("a.example/a/../b:80", "segment"),
        ("a.example/%2e%2e:80", "is not valid"),
        ("a.example/a%0Ab:80", "is not valid"),
        ("a.example/a?b=c:80", "is not valid"),
        ("a.example/" + "a" * 255 + ":80", "has 256 characters"),
        ("a.example:80,path=api", "must begin with a slash"),
        ("a.example:80,share=0", "between 1 and 99"),
        ("a.example:80,share=100", "between 1 and 99"),
        ("a.example:80,protocol=grpc", "h2c for gRPC"),
        ("a.example:80,tls=maybe", "use on or off"),
        ("a.example:80,auth=", "auth is empty"),
        ("a.example:80,allow=", "allow is empty"),
        ("a.example:80,allow=192.0.2.7/24", "did you mean 192.0.2.0/24"),
        ("a.example:80,allow=fe80::1%eth0", "is not an IP address"),
        ("a.example:80,allow=::ffff:192.0.2.7", "IPv4 notation"),
        ("a.example,redirect=A.example", "redirects to itself"),
        ("a.example:80,redirect=b.example", "cannot have a port"),
        ("a.example,redirect=https://b.example", "plain host name"),
        ("a.example,redirect=*.b.example", "plain host name"),
    ],
)
def test_invalid_route_is_refused_with_the_reason(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=re.escape(message)):
        parse_route(text)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (make_spec("a.example:80", "A.example/:81"), "route 'a.example' is given twice"),
        (make_spec("a.example:80", "a.example/b:80,tls=off"), "differ in tls"),
        (make_spec("a.example:80,auth=x", "a.example/b:80,auth=y"), "differ in auth"),
        (make_spec("a.example:80,allow=::1", "a.example/b:80,allow=::2"), "differ in allow"),
        (
            make_spec("c.example,redirect=a.example", "a.example,redirect=b.example", "b.example,redirect=a.example"),
            "lead back",
        ),
        (make_spec("a.example:80,auth=a/b"), "secret name 'a/b' is not allowed"),
        (evolve(make_spec("a.example:80"), mode=ReplicatedJob()), "jobs cannot have routes"),
        (evolve(BARE, labels={"swarm.routes": "a.example:80"}), "does not support routes"),
        (evolve(make_spec("a.example:80"), labels={"swarm.routes.auth": "logins"}), "has no effect"),
        (evolve(BARE, routes=(Route("A.example", 80),)), "lowercase"),
        (evolve(BARE, routes=(Route("a.example", 80, "/api/"),)), "segment"),
        (evolve(BARE, routes=(Route("a.example", 80, share=-1),)), "between 1 and 99"),
        (evolve(BARE, routes=(Route("a.example", 80, allow=("::1/128",) * (RANGES_PER_ROUTE_MAX + 1)),)), "257 ranges"),
        (evolve(BARE, routes=(Route("a.example", 80),) * (ROUTES_PER_SERVICE_MAX + 1)), "2001 routes"),
    ],
)
def test_leader_refuses_an_invalid_spec(spec: ServiceSpec, message: str) -> None:
    (problem,) = find_spec_problems(spec)
    assert message in problem


def test_access_rules_on_one_route_of_a_host_and_chained_redirects_are_valid() -> None:
    redirects = ("b.example,redirect=a.example", "c.example,redirect=b.example", "d.example,redirect=c.example")
    assert find_spec_problems(make_spec("a.example:80,auth=x", "a.example/b:80,allow=::1", *redirects)) == []


UNSAFE = [
    "\n",
    "\r",
    "\t",
    " ",
    ";",
    "|",
    "#",
    "\\",
    "<<",
    "\0",
    "\x7f",
    "\x85",
    "\u2028",
    "；",
    "\udc80",
    "'",
    '"',
    "$",
    ",",
    "=",
]
PROTECTED = Route("a.example", 80, "/api", allow=("fe80::/64",))


@pytest.mark.parametrize("unsafe", UNSAFE, ids=ascii)
def test_unsafe_character_is_refused_at_every_position_of_every_field(unsafe: str) -> None:
    def insert_everywhere(text: str) -> list[str]:
        return [text[:position] + unsafe + text[position:] for position in range(len(text) + 1)]

    ranges = [*insert_everywhere("fe80::/64"), f"fe80::1%{unsafe}/128"]
    routes = [
        *(evolve(PROTECTED, host=host) for host in insert_everywhere("*.a.example")),
        *(evolve(PROTECTED, path=path) for path in insert_everywhere("/a/%C3")),
        *(evolve(PROTECTED, allow=(text,)) for text in ranges),
        *(Route("b.example", redirect=host) for host in insert_everywhere("a.example")),
    ]
    for route in routes:
        problems = find_spec_problems(evolve(BARE, routes=(route,)))
        assert problems and all(problem.isprintable() for problem in problems), route
    for text in ranges:
        assert find_settings_problems(ClusterSettings(ingress=IngressSettings(trusted_proxies=(text,))))


FRAGMENTS = st.lists(st.sampled_from([*UNSAFE, *"aZ9./*%-:é", "%0A", "%C3"]) | st.characters(), max_size=3).map("".join)


@given(key=st.sampled_from(["host", "path", "allow", "redirect"]), before=FRAGMENTS, after=FRAGMENTS)
def test_accepted_route_has_only_safe_characters_and_one_spelling(key: str, before: str, after: str) -> None:
    values = {"host": "a.example", "path": "/api", "allow": "10.0.0.0/8", "redirect": "b.example"}
    values[key] = before + values[key] + after
    direct = Route(values["host"], path=values["path"], allow=(values["allow"],), redirect=values["redirect"])
    accepted = [] if find_route_problem(direct) else [direct]
    with suppress(ValueError):
        accepted.append(parse_route(",".join(f"{name}={value}" for name, value in values.items())))
    for route in accepted:
        assert re.fullmatch(r"(\*\.)?[a-z0-9.-]+", route.host) and re.fullmatch(r"[a-z0-9.-]+", route.redirect)
        assert re.fullmatch(r"(/[A-Za-z0-9._~@+%-]+)*", route.path)
        assert all(re.fullmatch(r"[0-9a-f.:]+/[0-9]+", text) for text in route.allow)
        assert parse_route(format_route(route)) == route


@pytest.mark.parametrize("separator", [" ", ",", ", ", ";", "\n", " ;\n "])
def test_label_accepts_each_separator(separator: str) -> None:
    text = separator.join(["a.example:80, tls=off", "b.example/api:81,allow=::1", "c.example,redirect=a.example"])
    assert split_routes_label(f" {text}\n") == [
        "a.example:80,tls=off",
        "b.example/api:81,allow=::1",
        "c.example,redirect=a.example",
    ]


def test_label_round_trip_keeps_what_the_leader_assigned() -> None:
    routes = [evolve(route, hidden_port=61_000, auth_number=FileNumber(3)) for route in EXAMPLES.values()]
    spec = evolve(BARE, labels={"team": "shop"}, routes=tuple(routes))
    assert apply_routes_label(spec, add_routes_label(spec)) == spec
    assert apply_routes_label(spec, {"team": "shop"}) == evolve(spec, routes=())


@pytest.mark.parametrize(
    ("text", "message"), [("a " * 2001, "2001 routes"), ("a" * 600_000, "600000 characters")], ids=["count", "size"]
)
def test_oversized_label_is_refused_before_it_is_parsed(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        apply_routes_label(BARE, {"swarm.routes": text})


def test_hidden_port_and_order_are_not_changes() -> None:
    written = make_spec("a.example:80", "b.example:81")
    stored = evolve(
        written, routes=tuple(evolve(route, hidden_port=61_000 + route.port) for route in written.routes[::-1])
    )
    assert canonicalize_spec(written) == canonicalize_spec(stored)
    assert keep_stored_notation(written, stored) == stored
    assert describe_spec_changes(stored, written) == []


@pytest.mark.parametrize(
    ("before", "after", "changes"),
    [
        ("a.example:80", "a.example/api:80", ["route a.example removed", "route a.example/api added"]),
        ("a.example:80,share=10", "a.example:81,share=50", ["route a.example port 80 to 81 and share 10 to 50"]),
        (
            "a.example:80,allow=::1",
            "a.example:80,auth=x,tls=off",
            ["route a.example auth added and allow removed and tls off"],
        ),
        (
            "a.example:80,auth=x",
            "a.example:80,auth=y,protocol=h2c",
            ["route a.example protocol http to h2c and auth changed"],
        ),
        ("", "a:1 b:1 c:1 d:1 e:1 f:1", [*(f"route {host} added" for host in "abcd"), "2 more routes"]),
    ],
)
def test_history_describes_route_changes(before: str, after: str, changes: list[str]) -> None:
    assert describe_spec_changes(make_spec(*before.split()), make_spec(*after.split())) == changes


@pytest.mark.parametrize("value", ["a.example:80", "/api, /admin"])
def test_unchanged_label_of_an_earlier_release_creates_no_route(value: str) -> None:
    stored = evolve(BARE, labels={"swarm.routes": value})
    assert apply_routes_label(stored, add_routes_label(stored)) == stored
    assert find_spec_problems(stored, stored) == []
    assert apply_routes_label(stored, {"swarm.routes": "b.example:80"}) == make_spec("b.example:80")


def test_routes_that_exceed_the_size_of_the_label_survive_other_updates() -> None:
    ranges = tuple(f"2001:db8::{number:x}/128" for number in range(1, RANGES_PER_ROUTE_MAX))
    spec = evolve(BARE, routes=tuple(Route(f"h{number}.example", 80, allow=ranges) for number in range(100)))
    assert apply_routes_label(spec, add_routes_label(spec)) == spec
