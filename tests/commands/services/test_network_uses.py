"""Tests for the `--network` flags of a service."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.commands.services.network_uses import format_networks, parse_network_attachment
from swarm.commands.services.spec import build_new_spec, build_updated_spec
from swarm.model.specs import ContainerSpec, NetworkAttachment, ServiceSpec
from swarm.model.states import NetworkMode


def spec(*networks: str) -> ServiceSpec:
    return build_new_spec({"name": "web", "image": "app", "network": list(networks)}, ())


def get_mode_and_networks(spec: ServiceSpec) -> tuple[NetworkMode, list[str]]:
    assert isinstance(spec.task.runtime, ContainerSpec)
    return spec.task.runtime.network, [use.name for use in spec.task.networks]


@pytest.mark.parametrize(
    ("text", "use"),
    [
        ("backend", NetworkAttachment("backend")),
        ("name=backend", NetworkAttachment("backend")),
        ("alias=db,name=backend, alias=sql,alias=db", NetworkAttachment("backend", ("db", "sql"))),
    ],
)
def test_every_network_flag_form_is_parsed(text: str, use: NetworkAttachment) -> None:
    assert parse_network_attachment(text) == use


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "write NAME"),
        ("alias=db", "write NAME"),
        ("name=backend,alias=", "write NAME"),
        ("name=backend,driver-opt=x", "unknown field 'driver-opt'; the valid fields are alias, name"),
        ("name=a,name=b", "name is given twice"),
    ],
)
def test_invalid_network_value_error_names_the_flag(text: str, words: str) -> None:
    with pytest.raises(ValueError, match="--network") as error:
        parse_network_attachment(text)
    assert words in str(error.value)


def test_container_uses_cluster_networks_or_one_host_local_network() -> None:
    assert get_mode_and_networks(spec("front", "name=backend,alias=db")) == (NetworkMode.DEFAULT, ["front", "backend"])
    assert get_mode_and_networks(spec("Host")) == (NetworkMode.HOST, [])
    assert get_mode_and_networks(spec("default")) == (NetworkMode.DEFAULT, [])
    assert get_mode_and_networks(spec()) == (NetworkMode.DEFAULT, [])
    with pytest.raises(ValueError, match="--network host cannot be combined with another network"):
        spec("backend", "host")


def test_update_adds_removes_or_replaces_networks() -> None:
    before = spec("front", "backend")
    assert build_updated_spec(before, {"replicas": 2}, ()).task == before.task

    def changed(**flags: Any) -> tuple[NetworkMode, list[str]]:
        return get_mode_and_networks(build_updated_spec(before, flags, ()))

    assert changed(network_add=["new"], network_rm=["Front"]) == (NetworkMode.DEFAULT, ["backend", "new"])
    assert changed(network=["new"]) == (NetworkMode.DEFAULT, ["new"])
    assert changed(network=["host"]) == (NetworkMode.HOST, [])
    assert get_mode_and_networks(build_updated_spec(spec("host"), {"network": ["backend"]}, ())) == (
        NetworkMode.DEFAULT,
        ["backend"],
    )
    replaced = build_updated_spec(before, {"network_add": ["name=backend,alias=db"]}, ())
    assert replaced.task.networks == (NetworkAttachment("front"), NetworkAttachment("backend", ("db",)))


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"network_rm": ["no"]}, "--network-rm no: there is no such entry"),
        ({"network_add": ["a", "name=A,alias=b"]}, "a is given twice"),
        ({"network_add": ["host"]}, "cannot be combined with other networks; write --network host"),
        ({"network_rm": ["default"]}, "--network-rm default: a network mode cannot be removed; use --network"),
    ],
)
def test_invalid_network_update_error_names_the_flag(flags: dict[str, Any], words: str) -> None:
    with pytest.raises(ValueError, match="--network") as error:
        build_updated_spec(spec("backend"), flags, ())
    assert words in str(error.value)


@pytest.mark.parametrize("flag", ["network", "network_add"])
def test_network_flags_are_rejected_for_process_services(flag: str) -> None:
    with pytest.raises(ValueError, match="--network is for containers"):
        build_new_spec({"name": "web", flag: ["backend"]}, ["true"])


def test_networks_are_shown_with_their_aliases() -> None:
    assert format_networks(spec("front", "name=backend,alias=db,alias=sql").task) == "front, backend (alias db, sql)"
    assert format_networks(spec("host").task) == "host"
    assert format_networks(spec().task) == "default"
    assert format_networks(build_new_spec({"name": "web"}, ["true"]).task) == ""
