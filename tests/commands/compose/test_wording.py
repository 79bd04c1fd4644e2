"""Tests that messages about a Compose file are counted, name keys instead of flags, and suggest routes."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import swarm
from swarm.commands.compose.keys import SECTIONS
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.wording import KEYS_BY_FLAG, VOLUME_KEYS_BY_FLAG, replace_flags_with_keys
from tests.commands.compose.test_order import stack_of

RULES = (
    "model/rules/validate.py", "model/rules/containers.py", "model/rules/scaling.py", "model/rules/secret_rules.py",
    "model/templates", "model/access", "model/gpus.py", "model/volumes/network_shares.py", "model/store/route_checks.py",
    "plan/stacks", "plan/ingress/conflicts.py", "plan/volumes/writer_checks.py", "plan/services/volume_failover.py",
    "plan/requests/services.py", "plan/requests/service_specs.py", "plan/requests/published_ports.py",
    "plan/requests/endpoints.py", "plan/requests/routes.py", "plan/requests/refusals.py",
    "plan/requests/networks.py", "actors/control/user_permissions.py", "plan/scheduler/by_volume.py",
)  # fmt: skip
"""The modules whose messages can refuse a service of a Compose file."""
OTHER_FLAGS = {
    "--prune", "--timeout", "--message", "--with-registry-auth", "--to", "--yes", "--build",  # of the stack commands
    "--data-path-port", "--ingress-ports", "--stack",  # of `cluster update` and `user update`
}  # fmt: skip


def list_texts(path: Path) -> Iterator[str]:
    """Yield the strings of a module other than docstrings. An f-string's placeholders become X."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    skipped = {id(node.value) for node in nodes if isinstance(node, ast.Expr)} - {
        id(node.value) for node in nodes if isinstance(node, ast.Expr) and not isinstance(node.value, ast.Constant)
    }
    skipped |= {id(part) for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    for node in nodes:
        if isinstance(node, ast.JoinedStr):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "X" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in skipped:
            yield node.value


@pytest.mark.parametrize("name", RULES)
def test_every_flag_in_a_rule_has_a_compose_key(name: str) -> None:
    path = Path(swarm.__file__).parent / name
    for text in [text for file in (path.rglob("*.py") if path.is_dir() else [path]) for text in list_texts(file)]:
        rest = re.sub(r"`swarm [^`]*`", "", replace_flags_with_keys(text))
        assert set(re.findall(r"(?<![\w-])--[a-z][a-z-]*", rest)) <= OTHER_FLAGS, text


@pytest.mark.parametrize(("section", "keys"), [("services.NAME", KEYS_BY_FLAG), ("volumes.NAME", VOLUME_KEYS_BY_FLAG)])
def test_every_key_exists(section: str, keys: dict[str, str]) -> None:
    for key in keys.values():
        parent, _, last = f"{section}.{key}".rpartition(".")
        assert last in SECTIONS[parent], key


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("the bind mount of /etc in --mount (volumes): no", "the bind mount of /etc in volumes: no"),
        ("or use `--publish TARGET` to", "or use `ports: [TARGET]` to"),
        ("use --update-order stop-first", "use deploy.update_config.order: stop-first"),
        ("as in `--autoscale-on cpu=70%`", "as in `x-autoscale.metrics: cpu=70%`"),
        ("the service's --at-most-one isn't set", "the service's x-at-most-one isn't set"),
        ("run `swarm svc update web --image x`, or use --prune", None),
        ("'--mount' is not a user", None),
    ],
)
def test_flags_become_keys_outside_commands_and_input(text: str, expected: str | None) -> None:
    assert replace_flags_with_keys(text) == (expected or text)


@pytest.mark.parametrize(
    ("setting", "key"),
    [
        ("x-autoscale: {replicas: 2..4, metrics: cpu=70%}\n    scale: 9", "x-autoscale.replicas"),
        ("x-autoscale: {replicas: 2..4}", "x-autoscale.metrics"),
    ],
)
def test_a_broken_rule_names_the_line_and_a_key(setting: str, key: str) -> None:
    with pytest.raises(ComposeError) as caught:
        stack_of(f"services:\n  web:\n    image: x\n    {setting}")
    [problem] = caught.value.problems
    assert re.match(r"c0:[45]: services\.web\.", problem) and key in problem and "--" not in problem


def test_variables_without_a_value_are_counted_across_services() -> None:
    services = [f"  s{n}: {{image: x, environment: [SHARED, A{n}, B{n}]}}\n" for n in range(20)]
    [warning] = stack_of("services:\n" + "".join(services)).warnings
    assert warning.startswith("c0:2: services.s0.environment: 41 variables have no value")
    assert "SHARED, A0, B0 and 38 more" in warning and warning.endswith("9, 10 and 11 more)")


def test_a_few_variables_keep_their_own_warnings() -> None:
    warnings = stack_of("services: {web: {image: x, environment: [A, B], user: $C}}").warnings
    assert [re.findall(r"\b[ABC]\b", warning) for warning in warnings] == [["C"], ["A"], ["B"]]


def test_unset_variables_are_listed_in_one_line() -> None:
    [warning] = stack_of("services: {web: {image: x, user: $A$B$C$D$E}}").warnings
    assert warning.startswith("5 variables are not set") and warning.endswith("A, B, C, D, E")


def list_suggestions(settings: str, image: str = "x") -> list[str]:
    warnings = stack_of(f"services: {{web: {{image: {image}, {settings}}}}}").warnings
    return [line for warning in warnings for line in re.findall(r"`(x-routes: .*?)`", warning)]


@pytest.mark.parametrize(
    ("ports", "target"),
    [
        ("'127.0.0.1:8443:443'", 80),
        ("{published: 8000, target: 3000, host_ip: 127.0.0.1}", 3000),
        ("'127.0.0.1:8080:80'", 80),
        ("'[::1]:5678:5678'", 5678),
    ],
)
def test_a_web_port_gets_one_line_that_can_replace_it(ports: str, target: int) -> None:
    [line] = list_suggestions(f"ports: [{ports}]")
    stack = stack_of(f"services: {{web: {{image: x, {line}}}}}")
    assert [route.port for route in stack.services[0].routes] == [target] and not stack.warnings


@pytest.mark.parametrize(
    ("settings", "image"),
    [
        ("ports: ['127.0.0.1:15432:5432']", "x"),
        ("ports: ['127.0.0.1:7000:7000']", "redis"),
        ("ports: ['127.0.0.1:2525:25']", "x"),
        ("ports: ['127.0.0.1:3000:3000/udp']", "x"),
        ("ports: ['8080:80', '192.0.2.1:3000:3000']", "x"),
        ("ports: ['127.0.0.1:3000:3000'], x-routes: ['a.test:3000']", "x"),
    ],
)
def test_other_ports_get_no_route(settings: str, image: str) -> None:
    assert list_suggestions(settings, image) == []


def test_an_ipv6_subnet_is_no_error_if_the_file_switches_ipv6_off() -> None:
    network = "{enable_ipv6: false, ipam: {config: [{subnet: 172.22.1.0/24}, {subnet: 'fd00::/64'}]}}"
    assert (
        stack_of(f"{{services: {{web: {{image: x}}}}, networks: {{default: {network}}}}}").networks
        == stack_of(
            "{services: {web: {image: x}}, networks: {default: {ipam: {config: [{subnet: 172.22.1.0/24}]}}}}"
        ).networks
    )


@pytest.mark.parametrize(
    "command", ["(set -C; swarm exec db -- dump >a) && swarm svc update db --image b", "tar -c . | swarm x --image b"]
)
def test_command_line_keeps_its_flags_wherever_the_program_is_named(command):
    assert replace_flags_with_keys(f"run `{command}`") == f"run `{command}`"
    assert replace_flags_with_keys("set `a`, or swarm needs --image or `b`") == "set `a`, or swarm needs image or `b`"
