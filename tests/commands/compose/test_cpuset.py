"""Tests `cpuset` on its way from a Compose file to the engine's container configuration."""

from __future__ import annotations

import pytest

from swarm.commands.compose.source.text import ComposeError
from swarm.docker_api.fields.service import parse_service_spec, render_service_spec
from swarm.model import versions
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.stacks import DeployStack
from tests.commands.compose.test_export import round_trip
from tests.commands.compose.test_syntax_variants import container, service, stack_of
from tests.docker_api.fields.test_service import NAMES
from tests.executors.docker.test_config import config


@pytest.mark.parametrize("cpuset", ["0", "0-3,8", "2-2", "8191"])
def test_cpuset_reaches_the_engine(cpuset: str) -> None:
    assert config(container(f"cpuset: '{cpuset}'"))["HostConfig"]["CpusetCpus"] == cpuset


@pytest.mark.parametrize(
    "cpuset",
    ["all", "3-1", "0,", "-1", "0, 1", "1-2-3", "0.5", "8192", "\u0663", "9" * 2000],
    ids=lambda text: text[:8],
)
def test_invalid_cpuset_is_refused(cpuset: str) -> None:
    with pytest.raises(ComposeError, match=r"services.web.cpuset: cpuset .* as in 0-"):
        service(f"cpuset: '{cpuset}'")


def test_cpuset_needs_version_12_on_nodes_and_on_the_leader() -> None:
    stack = stack_of("services: {web: {image: nginx, cpuset: 0, privileged: true}}")
    assert versions.compute_spec_version(stack.services[0]) == 12
    assert versions.compute_message_version(CreateService(stack.services[0])) == 12
    assert versions.compute_message_version(DeployStack(stack.to_declaration())) == 12
    assert versions.compute_spec_version(service("cpuset: ''")) < 12


def test_cpuset_survives_export() -> None:
    spec = service("cpuset: '0'")
    assert round_trip(spec).services[0].task == spec.task


def test_update_through_the_docker_api_keeps_cpuset() -> None:
    spec = service("cpuset: 0-1, network_mode: bridge")
    shown = render_service_spec(spec, NAMES)
    shown["TaskTemplate"]["ContainerSpec"]["Image"] = "redis"
    runtime = parse_service_spec(shown, spec, NAMES).task.runtime
    assert (runtime.image, runtime.cpuset) == ("redis", "0-1")  # type: ignore[union-attr]
