"""Tests for routes in Compose files: `x-routes`, the label `swarm.routes`, override files and export."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.compose.export import build_compose_file, dump_compose_yaml
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import ComposeFile, Stack, read_stack
from swarm.commands.stacks.deploy import warn_about_final_newlines
from swarm.model.ingress.syntax import format_route
from swarm.model.states import EndpointMode

SECRETS = "secrets: {logins: {environment: LOGINS}, shared: {external: true, name: company}}\n"
FILE = f"""\
services:
  web:
    image: shop:7
    x-routes:
      - ${{DOMAIN}}:8000
      - '*.${{DOMAIN}}/api:9000,protocol=h2c,share=10'
      - {{host: 'www.${{DOMAIN}}', redirect: '${{DOMAIN}}'}}
      - {{host: staging.example.com, port: 8000, auth: logins, allow: [192.0.2.0/24, '::1']}}
      - {{host: intranet, path: /a, port: 8000, auth: shared, allow: 10.0.0.0/8, tls: off}}
{SECRETS}"""


def read_files(*texts: str) -> Stack:
    def read(path: str) -> bytes:
        raise FileNotFoundError(2, "No such file", path)

    files = [ComposeFile(f"c{number}", text, "/here") for number, text in enumerate(texts)]
    return read_stack("shop", files, {"DOMAIN": "example.com", "LOGINS": "anna:pw"}, read)


def list_routes(stack: Stack) -> list[str]:
    return [format_route(route) for route in stack.services[0].routes]


def test_strings_mappings_and_variables_become_routes() -> None:
    assert list_routes(read_files(FILE)) == [
        "example.com:8000",
        "*.example.com/api:9000,protocol=h2c,share=10",
        "www.example.com,redirect=example.com",
        "staging.example.com:8000,auth=shop_logins,allow=192.0.2.0/24,allow=::1/128",
        "intranet/a:8000,auth=company,allow=10.0.0.0/8,tls=off",
    ]


def test_auth_secret_is_created_or_required_but_not_mounted() -> None:
    stack = read_files(FILE)
    assert [(file.name, file.data) for file in stack.files] == [("shop_logins", b"anna:pw")]
    assert [(need.kind, need.name) for need in stack.needs] == [("secret", "company")]
    assert stack.services[0].task.files == ()


def test_exported_file_has_the_same_routes() -> None:
    stack = read_files(FILE)
    stored = evolve(stack.services[0], endpoint_mode=EndpointMode.VIP)
    exported = read_files(dump_compose_yaml(build_compose_file("shop", [stored], ())))
    assert exported.services[0].routes == stack.services[0].routes
    assert {need.name for need in exported.needs if need.kind == "secret"} == {"company", "shop_logins"}


@pytest.mark.parametrize(
    ("override", "routes"),
    [
        ("[{host: A.example., port: 81}, 'c.example:80']", ["a.example/api:80", "a.example:81", "c.example:80"]),
        ("a.example/api/:81", ["a.example:80", "a.example/api:81"]),
        ("!override ['c.example:80']", ["c.example:80"]),
        ("!reset []", []),
    ],
)
def test_later_file_replaces_the_route_with_the_same_host_and_path(override: str, routes: list[str]) -> None:
    base = "services: {web: {image: x, x-routes: ['a.example:80', {host: a.example, path: /api, port: 80}]}}"
    assert list_routes(read_files(base, f"services:\n  web:\n    x-routes: {override}\n")) == routes


@pytest.mark.parametrize(
    ("item", "message"),
    [
        ("b.example", "the port on which the tasks listen is missing"),
        ("a.example:81", "route 'a.example' is given twice"),
        ("{host: a.example, path: /b, port: 80, tls: off}", "differ in tls"),
        ("{host: b.example, prot: 80}", "unknown key; did you mean"),
        ("{host: b.example, port: 80, x-auth: logins}", "write auth without the prefix x-"),
        ("{host: [b.example], port: 80}", "expected a single value"),
        ("{host: b.example, port: 80, auth: nobody}", "secret nobody is not declared"),
        ("{host: b.example, port: 80, auth: '${UNSET}'}", "auth is empty"),
        ("{host: b.example, port: 80, auth: }", "auth is empty"),
        ("{host: b.example, port: 80, allow: []}", "allow is empty"),
        ('{host: "b.example\\nc.example", port: 80}', "is not valid"),
    ],
)
def test_error_names_the_line_of_the_route(item: str, message: str) -> None:
    with pytest.raises(ComposeError) as refused:
        read_files(f"services:\n  web:\n    image: x\n    x-routes:\n      - a.example:80\n      - {item}\n")
    (problem,) = refused.value.problems
    assert problem.startswith("c0:6: services.web.x-routes[1]") and message in problem


def test_deploy_label_becomes_routes_and_is_not_stored() -> None:
    label = "swarm.routes=a.example:80 b.example:80,auth=logins c.example:80,auth=other"
    stack = read_files(
        f"services: {{web: {{image: x, x-routes: 'a.example:80', deploy: {{labels: ['{label}']}}}}}}\n{SECRETS}"
    )
    assert list_routes(stack) == ["a.example:80", "b.example:80,auth=shop_logins", "c.example:80,auth=other"]
    assert "swarm.routes" not in stack.services[0].labels


@pytest.mark.parametrize(
    "misplaced",
    ["labels: {swarm.routes: 'a.example:80'}", "deploy: {x-routes: ['a.example:80']}", "x-route: 'a.example:80'"],
)
def test_misplaced_routes_cause_a_warning(misplaced: str) -> None:
    stack = read_files(f"services: {{web: {{image: x, {misplaced}}}}}")
    assert list_routes(stack) == []
    assert ["x-routes" in warning for warning in stack.warnings] == [True]


@pytest.mark.parametrize(
    "base",
    [
        "[{host: a.example, port: 80, auth: logins, allow: ['::1', '::2']}]",
        "['a.example:80,auth=logins,allow=::1,allow=::2']",
        "'a.example:80,auth=logins,allow=::1,allow=::2'",
    ],
)
@pytest.mark.parametrize(
    ("override", "route"),
    [
        ("['a.example:81']", "a.example:81,auth=shop_logins,allow=::1/128,allow=::2/128"),
        ("'a.example:81,allow=::3'", "a.example:81,auth=shop_logins,allow=::3/128"),
        ("[{host: a.example, port: 81, auth: shared}]", "a.example:81,auth=company,allow=::1/128,allow=::2/128"),
        ("[{host: a.example, port: 81, auth: !reset null, allow: !reset []}]", "a.example:81"),
        ("!override ['a.example:81']", "a.example:81"),
    ],
)
def test_later_file_keeps_access_rules_unless_it_resets_them(base: str, override: str, route: str) -> None:
    files = [f"services:\n  web:\n    image: x\n    x-routes: {routes}\n{SECRETS}" for routes in (base, override)]
    assert list_routes(read_files(*files)) == [route]


def test_access_rule_next_to_the_routes_causes_a_warning() -> None:
    assert read_files("services: {web: {image: x, x-auth: logins}}").warnings == ()
    (warning,) = read_files("services: {web: {image: x, x-auth: logins, x-routes: 'a.example:80'}}").warnings
    assert "services.web.x-auth: ignored: auth belongs in an item of x-routes" in warning


def test_only_a_mounted_auth_secret_gets_the_warning_about_a_final_newline(capsys: pytest.CaptureFixture[str]) -> None:
    text = (
        "services: {web: {image: x, secrets: [both], x-routes: ['a.example:80,auth=logins', 'b.example:80,auth=both']}}\n"
        "secrets: {logins: {environment: LOGINS}, both: {environment: LOGINS}}"
    )
    stack = read_stack("shop", [ComposeFile("c", text, "/here")], {"LOGINS": "anna:pw\n"}, lambda path: b"")
    warn_about_final_newlines(stack.services, stack.files)
    (warning,) = capsys.readouterr().err.splitlines()
    assert "secret shop_both ends with a newline" in warning
