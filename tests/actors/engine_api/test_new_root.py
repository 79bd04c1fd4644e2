"""`docker swarm ca --rotate` replaces the cluster's root certificate."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.ca import certificates as pki
from swarm.docker_api.cluster import RequestedRootCa, parse_root_ca
from swarm.docker_api.json_field import JsonField
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from tests.actors.engine_api.clients import Docker, run_on_cluster


def test_root_is_rotated_and_the_client_sees_the_rotation_finish() -> None:
    async def story(world: World, docker: Docker) -> None:
        before = await docker.get("/swarm")
        spec = before["Spec"] | {"CAConfig": before["Spec"]["CAConfig"] | {"ForceRotate": 1}}
        await docker.post("/swarm/update", spec, version=before["Version"]["Index"])
        assert (await docker.get("/swarm"))["RootRotationInProgress"]
        while (after := await docker.get("/swarm"))["RootRotationInProgress"]:
            await trio.sleep(0.2)
        assert after["TLSInfo"]["TrustRoot"] != before["TLSInfo"]["TrustRoot"]
        assert after["Spec"] == spec, "clients compare it with what they sent"
        assert all(node["Description"]["TLSInfo"] == after["TLSInfo"] for node in await docker.get("/nodes"))
        await docker.post("/swarm/update", after["Spec"], version=after["Version"]["Index"])
        assert not (await docker.get("/swarm"))["RootRotationInProgress"], "sending the settings back changes nothing"

    run_on_cluster(story, workers=1)


ROOT = "a\ncertificate\n"
URL = "https://ca:1/sign"


@pytest.mark.parametrize(
    ("sent", "wanted"),
    [
        ({}, RequestedRootCa()),
        ({"ForceRotate": 3, "SigningCACert": "", "ExternalCAs": None, "NodeCertExpiry": 1}, RequestedRootCa()),
        ({"SigningCACert": ROOT, "SigningCAKey": "key"}, RequestedRootCa(ROOT.encode(), b"key")),
        (
            {"ExternalCAs": [{"Protocol": "cfssl", "URL": URL, "CACert": ROOT}, {"URL": URL + "/2"}]},
            RequestedRootCa(ROOT.encode(), signers=(URL, URL + "/2")),
        ),
        (
            {"SigningCACert": ROOT, "ExternalCAs": [{"Protocol": "cfssl", "URL": URL, "CACert": ROOT}]},
            RequestedRootCa(ROOT.encode(), signers=(URL,)),
        ),
    ],
)
def test_dockers_ca_config_is_parsed(sent: dict[str, Any], wanted: RequestedRootCa) -> None:
    assert parse_root_ca(JsonField({"CAConfig": sent})) == wanted


@pytest.mark.parametrize(
    ("sent", "why"),
    [
        ({"SigningCAKey": "secret"}, "--ca-cert"),
        ({"ExternalCAs": [{"URL": URL}]}, "--ca-cert"),
        ({"SigningCACert": ROOT, "ExternalCAs": [{"URL": URL, "CACert": "other"}]}, "differs from the new root"),
        ({"SigningCACert": ROOT, "ExternalCAs": [{"URL": URL, "Protocol": "acme"}]}, "only cfssl"),
        ({"SigningCACert": ROOT, "ExternalCAs": [{"URL": URL, "Options": {"a": "b"}}]}, "not supported"),
    ],
)
def test_invalid_ca_config_is_rejected(sent: dict[str, Any], why: str) -> None:
    with pytest.raises(SwarmError, match=why) as error:
        parse_root_ca(JsonField({"CAConfig": sent}))
    assert "secret" not in error.value.text


def test_repr_does_not_contain_the_private_key() -> None:
    assert "PRIVATE" not in repr(RequestedRootCa(key=pki.generate_key(b"k" * pki.KEY_RANDOM_BYTES)))
