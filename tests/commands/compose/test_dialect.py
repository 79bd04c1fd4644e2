"""Tests the YAML syntax, encodings and spellings of values that Docker Compose accepts.

Each pair of spellings was checked against `docker compose config` 5.5.1.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from attrs import evolve

from swarm.commands.compose.source import syntax
from swarm.commands.compose.source.syntax import parse_documents
from swarm.commands.compose.source.text import ComposeError
from swarm.model.specs import Dependency, StartCondition
from tests.commands.compose.test_syntax_variants import container, service, stack_of


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a: &a {x: y}\nb:\n  !!merge <<: *a", {"x": "y"}),
        ("a: &a {x: y}\nb: {'<<': *a}", {"<<": {"x": "y"}}),
        ("é: &app.env {x: y}\r\nb: {é: &a/b '*app.env', <<: *app.env, c: *a/b}", {"é": "*app.env", "x": "y", "c": "*app.env"}),
        ("\ufeffa: [&a.b 1, &a_b 2]\nb: [*a.b, *a_b]", ["1", "2"]),
        ("a: &k x\nb: {*k : y}", {"x": "y"}),
        ("&k a: x\nb: *k", "a"),
        ("a: &a x\n---\nb: *a", "x"),
        ("b: {x:, y:}", {"x": None, "y": None}),
        ("b: [--listen, :8080]", ["--listen", ":8080"]),
        ("# one\n\t# two\nb: x", "x"),
        ("b: x\x7f # \x9d", "x\x7f"),
        ("b: !!binary aGk=", "hi"),
    ],
)  # fmt: skip
def test_yaml_is_read_as_go_reads_it(text: str, expected: object) -> None:
    document = parse_documents(text, "f")[-1]
    assert isinstance(document, dict) and dict[str, object](document.items())["b"] == expected


def test_repeated_parsing_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(syntax, "REPARSED_CHARACTERS_MAX", 1000)
    with pytest.raises(ComposeError, match="invalid YAML"):
        parse_documents("a: &a.b x\nb: [" + "*a.b, " * 50 + "]", "f")


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("services:\n\tweb:\n", 2, "indented with a tab"),
        ("services:\n  web:\n    image: x\n\tuser: a\n", 4, "indented with a tab"),
        ("services:\n  web:\n    image:\xa0x\n    user: a\n", 3, "no-break space"),
        ("services:\n  web:\n    user: a\n    image:\xa0x\n", 4, "no-break space"),
        ("services:\n  web:\n    image:\xa0x\n", 2, "no-break space"),
        ("services:\n  web:\n    image\xa0: x\n", 3, "no-break space"),
        ("```yaml\nservices: {}\n```\n", 1, "Markdown code fence"),
        ("services: {web: {image: x}}\n```\n", 2, "Markdown code fence"),
        ("services: {web: {image: x, cpus: 1, cpu_quota: 5000}}", 1, "cpus sets a different limit"),
        ("networks: {a: {driver_opts: [com.docker.network.bridge.enable_icc=false]}}", 1, "no such option"),
        ("services: *app.env\n", 1, "&app.env is not defined"),
        ("services: {web: {image: x, pre_start: [{command: a}]}}", 1, "service_completed_successfully"),
    ],
)
def test_error_names_its_cause(text: str, line: int, words: str) -> None:
    with pytest.raises(ComposeError) as error:
        stack_of(text)
    assert any(problem.startswith(f"c:{line}: ") and words in problem for problem in error.value.problems)


@pytest.mark.parametrize(
    ("spelling", "usual"),
    [
        ("mem_limit: .5g", "mem_limit: 512m"),
        ("mem_limit: 1e3m, mem_reservation: +64.m", "mem_limit: 1000m, mem_reservation: 64m"),
        ("mem_limit: 0x4000000, shm_size: 1_024", "mem_limit: 64m, shm_size: 1k"),
        ("mem_limit: -1, memswap_limit: -1", "mem_limit: 0"),
        ("scale: 2.0, cpus: 0x2", "scale: 2, cpus: 2"),
        ("scale: 010, deploy: {replicas: 8}", "scale: 8"),
        ("scale: '010'", "scale: 10"),
        ("ulimits: {nofile: 65_536}", "ulimits: {nofile: 65536}"),
        ("ports: [0x50, {target: 0o100}]", "ports: [80, 64]"),
        ("stop_grace_period: +5\N{GREEK SMALL LETTER MU}s", "stop_grace_period: 5us"),
        ("extra_hosts: {h: [1.1.1.1, '[::1]']}", "extra_hosts: ['h:1.1.1.1', 'h:::1']"),
        ("extra_hosts: ['h=1.1.1.1,[::1]']", "extra_hosts: ['h:1.1.1.1', 'h:::1']"),
        ("volumes: ['/a:/b:ro,rshared,rw,rslave']", "volumes: ['/a:/b:rslave']"),
        ("volumes: ['/a:/b/', '/c:/b']", "volumes: ['/c:/b']"),
        ("volumes: [{type: tmpfs, target: /t, tmpfs: {mode: 0x1ff}}]", "tmpfs: ['/t:mode=777']"),
        ("network_mode: host, networks: []", "network_mode: host"),
        ("cpu_quota: 50000, cpu_shares: 512", "cpus: 0.5"),
        ("cpu_quota: 50000, cpu_period: 25000, cpus: 2", "cpus: 2"),
        ("deploy: {resources: {reservations: {cpus: '0.0005'}}}", "deploy: {resources: {reservations: {cpus: 0.001}}}"),
        ("environment: ['', A=1]", "environment: [A=1]"),
        ("label_file: [one.env], labels: {HOST: own}", "labels: {PORT: 5432, HOST: own, LEVEL: 1}"),
        ("dns: '', pull_refresh_after: 1h", "dns: []"),
        ("command: 'a x$$(b \"c\") `d e`'", "command: [a, 'x$$(b \"c\")', '`d e`']"),
    ],
)
def test_spellings_are_equivalent(spelling: str, usual: str) -> None:
    assert service(spelling) == service(usual)


def test_octal_number_causes_a_warning() -> None:
    (warning,) = stack_of("services: {web: {image: x, scale: 010, ports: [0080], cpus: 02}}").warnings
    assert "010 has a leading zero, so it is read as octal (8)" in warning


def test_unlimited_swap_exceeds_any_machine() -> None:
    assert service("mem_limit: 1g, memswap_limit: -1").task.resources.swap_bytes == 1 << 50


def test_legacy_external_section_may_leave_the_name_to_its_parent() -> None:
    assert container("volumes: ['data:/d']", "volumes: {data: {external: {}, name: old}}").mounts[0].source == "old"


@pytest.mark.parametrize(
    ("name", "is_external"), [("proxy", True), ("shop_default", False), ("shop_back", False), ("back", False)]
)
def test_network_mode_may_name_any_network(name: str, is_external: bool) -> None:
    stack = stack_of(f"services: {{web: {{image: x, network_mode: {name}}}}}\nnetworks: {{back: }}")
    (attachment,) = stack.services[0].task.networks
    assert attachment.name.endswith(name)
    assert [network.name for network in (stack.needs if is_external else stack.networks)] == [attachment.name]
    assert len(stack.needs) == len(stack.warnings) == is_external


@pytest.mark.parametrize(("subnet", "used"), [("10.8.0.1/16", "10.8.0.0/16"), ("172.28.5.0/29", "")])
def test_subnet_for_one_host_is_adapted_with_a_warning(subnet: str, used: str) -> None:
    options = "driver_opts: {com.docker.network.bridge.enable_icc: 'true'}"
    network = f"{{{options}, ipam: {{config: [{{subnet: {subnet}}}]}}}}"
    stack = stack_of(f"services: {{web: {{image: x}}}}\nnetworks: {{default: {network}}}")
    assert stack.networks[0].subnet == used and len(stack.warnings) == 1


def test_links_set_the_start_order_and_leave_tasks_unchanged() -> None:
    text = "services: {web: {image: x, %s}, db: {image: y}}"
    linked, plain = stack_of(text % "links: ['db:sql']"), stack_of(text % "links: []")
    assert linked.services == (evolve(plain.services[0], after=(Dependency("shop_db"),)), plain.services[1])
    assert "the name sql is ignored" in linked.warnings[0]


def test_link_that_cannot_be_waited_for_is_skipped() -> None:
    stack = stack_of("""services:
        web: {image: x, links: [db, web, missing, nightly, stopped]}
        db: {image: x, links: [web], depends_on: {web: {condition: service_healthy}}}
        nightly: {image: x, x-schedule: '@daily'}
        stopped: {image: x, scale: 0}
    """)
    assert [spec.after for spec in stack.services[:2]] == [(), (Dependency("shop_web", StartCondition.HEALTHY),)]
    assert ["sets no start order" in warning for warning in stack.warnings] == [True] * 5


@pytest.mark.parametrize(
    "linked",
    [
        "restart: 'no'",
        "restart: on-failure",
        "deploy: {restart_policy: {condition: none}}",
        "network_mode: 'service:web'",
    ],
)
def test_link_never_makes_a_service_wait_forever(linked: str) -> None:
    """A service that has exited has no running task, and a sidecar gets none until its target runs."""
    stack = stack_of(f"services: {{web: {{image: x, links: [other]}}, other: {{image: x, {linked}}}}}")
    assert stack.services[0].after == () and "sets no start order" in stack.warnings[-1]


def test_config_reads_utf16_without_a_shell_or_a_locale(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text("include: [é.yaml]", encoding="utf-16")
    (tmp_path / "é.yaml").write_text(
        "\ufeffservices: {web: {image: x, command: [é, $WORD, $PWD]}}", encoding="utf-16-be"
    )
    environment = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0", "WORD": "ü"}
    result = subprocess.run(
        [sys.executable, "-m", "swarm", "stack", "config"],
        cwd=tmp_path,
        env={**environment, "PYTHONPATH": os.pathsep.join(sys.path), "PYTHONIOENCODING": "ascii"},
        capture_output=True,
        encoding="utf-8",
    )
    assert result.stdout.split()[-5:] == ["é", "-", "ü", "-", str(tmp_path)], result.stderr
