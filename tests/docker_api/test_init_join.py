"""Tests for parsing the requests that create or join a cluster."""

from __future__ import annotations

import pytest

from swarm.docker_api.cluster import RequestedRootCa, parse_cluster_settings
from swarm.docker_api.init_join import parse_init_request, parse_join_request
from swarm.docker_api.json_field import JsonField
from swarm.model.specs import ClusterSettings
from swarm.runtime.errors import SwarmError


def interfaces(name: str) -> str:
    """Return the address of the named interface on a fake host that has only `eth0`."""
    return "10.0.0.7" if name == "eth0" else ""


@pytest.mark.parametrize(
    ("typed", "found"),
    [
        ("", ""),
        ("10.0.0.1", "10.0.0.1:2377"),
        ("10.0.0.1:4000", "10.0.0.1:4000"),
        ("fd00::5", "[fd00::5]:2377"),
        ("[fd00::5]:4000", "[fd00::5]:4000"),
        ("eth0", "10.0.0.7:2377"),
        ("eth0:4000", "10.0.0.7:4000"),
    ],
)
def test_advertised_address_defaults_to_the_listen_port(typed: str, found: str) -> None:
    asked = parse_init_request(
        {"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": typed, "Spec": {"Labels": None}}, interfaces
    )
    assert (asked.addresses.listen, asked.addresses.advertise) == ("0.0.0.0:2377", found)


@pytest.mark.parametrize(
    ("body", "names"),
    [
        ({"JoinToken": "x"}, "RemoteAddrs"),
        ({"RemoteAddrs": ["m1:2377"]}, "JoinToken"),
        ({"RemoteAddrs": ["m1:2377"], "JoinToken": "x", "AdvertiseAddr": "eth1"}, "AdvertiseAddr"),
        ({"RemoteAddrs": ["m1:2377"], "JoinToken": "x", "Availability": "off"}, "Availability"),
        ({"RemoteAddrs": ["m1:2377"], "JoinToken": "x", "DataPathAddr": "eth1"}, "DataPathAddr"),
    ],
)
def test_invalid_join_field_is_rejected_by_name(body: object, names: str) -> None:
    with pytest.raises(SwarmError, match=f"^{names}: "):
        parse_join_request(body, interfaces)


def test_new_cluster_can_use_a_custom_root_or_external_ca() -> None:
    url = "https://ca.example/sign"

    def asked(**ca: object) -> RequestedRootCa:
        return parse_init_request({"Spec": {"CAConfig": ca}}, interfaces).root

    found = asked(ExternalCAs=[{"Protocol": "cfssl", "URL": url, "CACert": "root"}, {"URL": url + "/2"}])
    assert (found.certificate, found.key, found.signers) == (b"root", b"", (url, url + "/2"))
    found = asked(SigningCACert="root", SigningCAKey="key", ForceRotate=6)
    assert (found.certificate, found.key, found.signers) == (b"root", b"key", ())
    assert asked() == RequestedRootCa()
    with pytest.raises(SwarmError, match="cacert=FILE"):
        asked(ExternalCAs=[{"URL": url}])


def test_autolock_is_read_from_the_request_or_its_spec() -> None:
    """The Docker CLI sets it in both places, while other clients set it only in the spec."""
    for body in ({"AutoLockManagers": True}, {"Spec": {"EncryptionConfig": {"AutoLockManagers": True}}}):
        assert parse_init_request(body, interfaces).settings.autolock
    assert not parse_init_request({}, interfaces).settings.autolock


@pytest.mark.parametrize(
    ("pools", "size", "kept"),
    [
        (None, 0, ()),
        (None, 24, ()),
        (None, 26, ("10.0.0.0/8",)),
        (["10.0.0.0/8"], 24, ()),
        (["10.0.0.0/8"], 26, ("10.0.0.0/8",)),
        ([" 2.0.0.0/16", "3.0.0.0/16"], 28, ("2.0.0.0/16", "3.0.0.0/16")),
    ],
)
def test_dockers_default_address_pool_is_treated_as_unset(pools: object, size: int, kept: tuple[str, ...]) -> None:
    settings = parse_init_request({"DefaultAddrPool": pools, "SubnetSize": size}, interfaces).settings
    assert (settings.address_pools, settings.subnet_prefix) == (kept, size)


@pytest.mark.parametrize(
    ("body", "why"),
    [
        ({"DefaultAddrPool": ["10.20.0.0"], "SubnetSize": 31}, "subnet size is 31"),
        ({"DefaultAddrPool": ["10.20.0.0/25"]}, "too small to hold a /24 subnet"),
        ({"DefaultAddrPool": ["10.20.0.1/16"]}, "address pool"),
        ({"DefaultAddrPool": ["127.0.0.0/8"]}, "containers cannot use"),
        ({"DefaultAddrPool": ["0.0.0.0/0"]}, "containers cannot use"),
        ({"Spec": {"CAConfig": {"NodeCertExpiry": 5}}}, "certificate expiry"),
        ({"Spec": {"TaskDefaults": {"LogDriver": {"Name": "syslog"}}}}, "TaskDefaults.LogDriver.Name"),
        ({"Spec": {"Name": "prod"}}, "Name"),
    ],
)
def test_invalid_setting_for_a_new_cluster_is_rejected(body: object, why: str) -> None:
    with pytest.raises(SwarmError, match=why):
        parse_init_request(body, interfaces)


def test_update_without_labels_keeps_the_existing_labels() -> None:
    present = ClusterSettings(labels={"a": "b"})
    assert [
        parse_cluster_settings(JsonField(sent), present).labels for sent in ({}, {"Labels": None}, {"Labels": {}})
    ] == [
        {"a": "b"},
        {"a": "b"},
        {},
    ]
