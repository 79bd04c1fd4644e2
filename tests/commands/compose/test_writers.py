"""Tests for the `writers` setting of mounts, in each notation."""

from __future__ import annotations

import pytest

from swarm.commands.common.parse import parse_mount
from swarm.commands.compose.source.text import ComposeError
from swarm.docker_api.fields.service import parse_service_spec, render_service_spec
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import Writers
from tests.commands.compose.test_export import round_trip
from tests.commands.compose.test_order import stack_of
from tests.docker_api.fields.test_service import NAMES

FILE = """
services:
  db:
    image: x
    network_mode: none
    volumes:
      - data:/a
      - {source: data, target: /b}
      - {source: data, target: /c, x-writers: many}
      - theirs:/d
      - {target: /e, x-writers: one}
      - {type: bind, source: /srv, target: /f, x-writers: one}
      - /g
volumes: {data: {x-writers: one}, theirs: {external: true, x-writers: many}}
"""
EXPECTED = ["one", "one", "many", "many", "one", "one", ""]


def list_settings(spec: ServiceSpec) -> list[str]:
    assert isinstance(spec.task.runtime, ContainerSpec)
    return [mount.writers for mount in spec.task.runtime.mounts]


def test_mount_overrides_its_volume_and_survives_export() -> None:
    (spec,) = stack_of(FILE).services
    assert list_settings(spec) == list_settings(round_trip(spec).services[0]) == EXPECTED


def test_setting_survives_an_update_through_the_docker_api() -> None:
    (spec,) = stack_of(FILE).services
    sent = render_service_spec(spec, NAMES)
    sent["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Source"] = "other"
    assert list_settings(parse_service_spec(sent, spec, NAMES)) == EXPECTED


@pytest.mark.parametrize("mount", ["source=a", "type=volume", "type=bind,source=/a", "type=nfs,source=nas:/a"])
def test_flag_sets_writers(mount: str) -> None:
    assert parse_mount(f"{mount},target=/d,writers=one").writers is Writers.ONE


@pytest.mark.parametrize(("kind", "value"), [("volume", "2"), ("tmpfs", "one")])
def test_invalid_setting_is_refused(kind: str, value: str) -> None:
    with pytest.raises(ValueError, match="writers"):
        parse_mount(f"type={kind},target=/d,writers={value}")
    with pytest.raises(ComposeError, match="writers"):
        stack_of(f"services: {{db: {{image: x, volumes: [{{type: {kind}, target: /d, x-writers: {value}}}]}}}}")
