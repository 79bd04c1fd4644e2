"""Reading the requests that create a cluster or join one."""

from __future__ import annotations

import pytest

from swarm.docker_api.cluster import SentRoot, read_settings
from swarm.docker_api.init_join import read_founding, read_joining
from swarm.docker_api.json_field import Came
from swarm.model.specs import ClusterSettings
from swarm.runtime.errors import SwarmError


def interfaces(name: str) -> str:
    """The interfaces of a machine that has one."""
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
def test_an_advertised_address_gets_the_port_that_the_node_listens_on(typed: str, found: str) -> None:
    asked = read_founding({"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": typed, "Spec": {"Labels": None}}, interfaces)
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
def test_what_cannot_be_done_is_refused_by_name(body: object, names: str) -> None:
    with pytest.raises(SwarmError, match=f"^{names}: "):
        read_joining(body, interfaces)


def test_a_new_cluster_may_have_a_root_of_its_own() -> None:
    url = "https://ca.example/sign"

    def asked(**ca: object) -> SentRoot:
        return read_founding({"Spec": {"CAConfig": ca}}, interfaces).root

    found = asked(ExternalCAs=[{"Protocol": "cfssl", "URL": url, "CACert": "root"}, {"URL": url + "/2"}])
    assert (found.certificate, found.key, found.signers) == (b"root", b"", (url, url + "/2"))
    found = asked(SigningCACert="root", SigningCAKey="key", ForceRotate=6)
    assert (found.certificate, found.key, found.signers) == (b"root", b"key", ())
    assert asked() == SentRoot()
    with pytest.raises(SwarmError, match="cacert=FILE"):
        asked(ExternalCAs=[{"URL": url}])


def test_the_lock_of_a_new_cluster_has_two_places() -> None:
    """Docker's client names it in both, and programs in the spec alone."""
    for body in ({"AutoLockManagers": True}, {"Spec": {"EncryptionConfig": {"AutoLockManagers": True}}}):
        assert read_founding(body, interfaces).settings.autolock
    assert not read_founding({}, interfaces).settings.autolock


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
def test_clients_that_send_the_usual_pool_have_no_wish(pools: object, size: int, kept: tuple[str, ...]) -> None:
    settings = read_founding({"DefaultAddrPool": pools, "SubnetSize": size}, interfaces).settings
    assert (settings.address_pools, settings.subnet_prefix) == (kept, size)


@pytest.mark.parametrize(
    ("body", "why"),
    [
        ({"DefaultAddrPool": ["10.20.0.0"], "SubnetSize": 31}, "subnet size is 31"),
        ({"DefaultAddrPool": ["10.20.0.0/25"]}, "smaller than one subnet of /24"),
        ({"DefaultAddrPool": ["10.20.0.1/16"]}, "address pool"),
        ({"DefaultAddrPool": ["127.0.0.0/8"]}, "no container can have"),
        ({"DefaultAddrPool": ["0.0.0.0/0"]}, "no container can have"),
        ({"Spec": {"CAConfig": {"NodeCertExpiry": 5}}}, "certificate expiry"),
        ({"Spec": {"TaskDefaults": {"LogDriver": {"Name": "syslog"}}}}, "TaskDefaults.LogDriver.Name"),
        ({"Spec": {"Name": "prod"}}, "Name"),
    ],
)
def test_a_setting_that_a_new_cluster_cannot_have_is_refused(body: object, why: str) -> None:
    with pytest.raises(SwarmError, match=why):
        read_founding(body, interfaces)


def test_an_update_keeps_the_labels_that_it_does_not_name() -> None:
    present = ClusterSettings(labels={"a": "b"})
    assert [read_settings(Came(sent), present).labels for sent in ({}, {"Labels": None}, {"Labels": {}})] == [
        {"a": "b"},
        {"a": "b"},
        {},
    ]
