"""Tests how inspected containers become writers, for the mounts and images that the test engine lacks."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.writer_inspection import parse_writer
from swarm.executors.docker.written_directories import DirectoryReader
from swarm.model.volumes.contents import DirectoryContent
from swarm.plan.nodes.one_writer import Writer

IMAGE = {"Entrypoint": ["/wrapper.sh"], "Cmd": ["postgres"], "Env": ["PGDATA=/data/18/docker"]}
VOLUME_OPTIONS = {
    "plain": {},
    "export": {"type": "nfs", "o": "addr=nas,rw", "device": ":/export"},
    "inner": {"type": "nfs4", "device": "nas:/export/pg/"},
    "elsewhere": {"type": "nfs", "o": "addr=other", "device": ":/export"},
}


class VolumeEngine(Engine):
    async def find(self, kind: str, name: str) -> dict[str, Any]:
        return {"Mountpoint": f"/volumes/{name}/_data", "Options": VOLUME_OPTIONS[name]}


async def describe(volume: str, subpath: str = "", **config: Any) -> Writer:
    container = {
        "Name": "/db",
        "Image": "sha256:0",
        "Config": {**IMAGE, "Image": "db:1", **config},
        "HostConfig": {"Mounts": [{"Target": "/data/", "VolumeOptions": {"Subpath": subpath}}]},
        "Mounts": [{"Type": "volume", "Name": volume, "Destination": "/data"}],
    }
    mounted = await DirectoryReader(VolumeEngine({})).list_directories(container)
    return parse_writer(container, {"Config": IMAGE}, mounted, "cluster")


@pytest.mark.parametrize(
    ("one", "other", "overlaps"),
    [
        ("plain a", "plain", True),
        ("plain a", "plain b", False),
        ("export pg", "inner", True),
        ("export uploads", "inner", False),
        ("export", "elsewhere", False),
    ],
)
async def test_subpaths_and_shares(one: str, other: str, overlaps: bool) -> None:
    first, second = await describe(*one.split()), await describe(*other.split())
    assert first.directories[0].overlaps(second.directories[0]) is overlaps


async def test_server_is_found_behind_the_images_entrypoint() -> None:
    server = await describe("plain", Cmd=["-N", "5"])
    assert server.program.server is DirectoryContent.POSTGRESQL
    assert str(server.database_path) == "/volumes/plain/_data/18/docker"
    assert (await describe("plain", Cmd=["psql"])).program.server is None
    assert (await describe("plain", Entrypoint=["psql"])).program.server is None
