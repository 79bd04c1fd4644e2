"""Tests for all forms of `network_mode`."""

from __future__ import annotations

import pytest

from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import Stack, read_stack
from swarm.model.canonical_form import can_keep_tasks
from swarm.model.dns_names import get_container_name
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.plan.services.job_triggers import has_different_work


def stack(app: str, vpn: str = "container_name: tunnel", rest: str = "") -> Stack:
    text = f"services: {{app: {{image: nginx, {app}}}, vpn.one: {{image: vpn, {vpn}}}}}\n{rest}"
    return read_stack("shop", [ComposeFile("c", text, "/srv")], {}, lambda path: b"")


def parse_app_service(text: str, **more: str) -> tuple[ServiceSpec, str]:
    """Return the `app` service and the owner of the network namespace that it uses."""
    found = next(one for one in stack(text, **more).services if one.name == "shop_app")
    assert isinstance(found.task.runtime, ContainerSpec)
    return found, found.task.runtime.isolation.network_of


@pytest.mark.parametrize(
    ("mode", "expected"),
    [
        ("none", "none"),
        ("'service:vpn.one'", "service:shop_vpn_one"),
        ("'container:tunnel'", "service:shop_vpn_one"),
        ("'container:another'", "container:another"),
        ("bridge", ""),
    ],
)
def test_network_mode_selects_the_network_namespace(mode: str, expected: str) -> None:
    found, network = parse_app_service(f"network_mode: {mode}")
    assert network == expected
    assert not found.task.networks


def test_network_mode_can_name_a_network_in_the_file() -> None:
    found, network = parse_app_service("network_mode: back", rest="networks: {back: }")
    assert [use.name for use in found.task.networks] == ["shop_back"]
    assert not network


def test_standalone_container_network_mode_warns() -> None:
    found = stack("network_mode: 'container:another'")
    assert any("a container named another must be running" in warning for warning in found.warnings)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("network_mode: 'service:nobody'", "there is no service 'nobody' in the file"),
        ("network_mode: 'service:vpn.one', ports: ['80:80']", "publish the ports on that service"),
        ("network_mode: 'service:vpn.one', hostname: own", "cannot have its own host name"),
        ("network_mode: 'service:vpn.one', networks: [a]", "cannot be used together with networks"),
        ("network_mode: 'service:'", "network_mode"),
    ],
)
def test_invalid_network_mode_is_rejected(text: str, problem: str) -> None:
    with pytest.raises(ComposeError) as refused:
        stack(text, rest="networks: {a: }")
    assert any(problem in one for one in refused.value.problems)


def test_container_name_changes_no_task() -> None:
    plain, named = (parse_app_service(text)[0] for text in ("", "container_name: Shop_App"))
    assert get_container_name(named) == "shop_app"
    assert can_keep_tasks(plain, named) and not has_different_work(plain, named)
    assert describe_spec_changes(plain, named) == ["container name Shop_App"]


@pytest.mark.parametrize("name", ["app_", "a..b", "x" * 64])
def test_container_name_that_is_no_dns_name_only_warns(name: str) -> None:
    assert parse_app_service(f"container_name: {name}")[0] == parse_app_service("")[0]
    assert any("not a valid DNS name" in warning for warning in stack(f"container_name: {name}").warnings)
