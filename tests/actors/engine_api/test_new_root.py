"""`docker swarm ca --rotate` replaces the cluster's root certificate."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.ca import certificates as pki
from swarm.docker_api.cluster import SentRoot, read_root
from swarm.docker_api.json_field import Came
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from tests.actors.engine_api.clients import Docker, on_cluster


def test_the_root_is_replaced_and_the_client_sees_the_end() -> None:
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

    on_cluster(story, workers=1)


ROOT = "a\ncertificate\n"
URL = "https://ca:1/sign"


@pytest.mark.parametrize(
    ("sent", "wanted"),
    [
        ({}, SentRoot()),
        ({"ForceRotate": 3, "SigningCACert": "", "ExternalCAs": None, "NodeCertExpiry": 1}, SentRoot()),
        ({"SigningCACert": ROOT, "SigningCAKey": "key"}, SentRoot(ROOT.encode(), b"key")),
        (
            {"ExternalCAs": [{"Protocol": "cfssl", "URL": URL, "CACert": ROOT}, {"URL": URL + "/2"}]},
            SentRoot(ROOT.encode(), signers=(URL, URL + "/2")),
        ),
        (
            {"SigningCACert": ROOT, "ExternalCAs": [{"Protocol": "cfssl", "URL": URL, "CACert": ROOT}]},
            SentRoot(ROOT.encode(), signers=(URL,)),
        ),
    ],
)
def test_what_docker_sends_is_understood(sent: dict[str, Any], wanted: SentRoot) -> None:
    assert read_root(Came({"CAConfig": sent})) == wanted


@pytest.mark.parametrize(
    ("sent", "why"),
    [
        ({"SigningCAKey": "secret"}, "--ca-cert"),
        ({"ExternalCAs": [{"URL": URL}]}, "--ca-cert"),
        ({"SigningCACert": ROOT, "ExternalCAs": [{"URL": URL, "CACert": "other"}]}, "another certificate"),
        ({"SigningCACert": ROOT, "ExternalCAs": [{"URL": URL, "Protocol": "acme"}]}, "only cfssl"),
        ({"SigningCACert": ROOT, "ExternalCAs": [{"URL": URL, "Options": {"a": "b"}}]}, "not supported"),
    ],
)
def test_what_cannot_be_meant_is_refused(sent: dict[str, Any], why: str) -> None:
    with pytest.raises(SwarmError, match=why) as error:
        read_root(Came({"CAConfig": sent}))
    assert "secret" not in error.value.text


def test_no_key_is_in_a_repr() -> None:
    assert "PRIVATE" not in repr(SentRoot(key=pki.new_key(b"k" * pki.KEY_RANDOM_BYTES)))
