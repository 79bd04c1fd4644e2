"""Tests volume moves between real daemons that each have an engine in a separate network namespace."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from swarm.model.volumes.markers import DirectoryRole
from swarm.plan.volumes.node_rules import decode_marker
from swarm.ports.volumes.procedures import get_marker_name
from swarm.ports.volumes.storage import DATA
from swarm.testing.daemons import local_cluster, wait_until
from tests.integration.test_networks import IMAGE, MultiHostCluster
from tests.lab.engines import machines

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

PROGRAM = "trap 'echo stopped >>/data/log; exit' TERM; echo started >>/data/log; while :; do sleep 1 & wait; done"


def test_drain_moves_the_volume_with_the_task(image_builder: Callable[[Any], str]) -> None:
    """The move must include the data that the service writes on shutdown, which only the final pass can transfer."""
    with machines(2, image_builder) as (one, other), local_cluster() as cluster:
        spread = MultiHostCluster(cluster, {"m": one, "w": other})
        spread.start("m", "up")
        spread.run("svc", "create", "--name", "db", "--mount", "type=volume,source=data,target=/data", "--image", IMAGE,
                   "--no-resolve-image", "--stop-grace-period", "120s", "--", "sh", "-c", PROGRAM)  # fmt: skip
        spread.start("w", "join", f"{one.address}:4242", token=spread.run("token", "worker", "-q").strip())

        def place(name: str) -> Path:
            return Path(spread.on[name].docker("volume", "inspect", "--format", "{{.Mountpoint}}", "data").strip())

        def homes() -> list[str]:
            return [
                home for view in json.loads(spread.run("volume", "ls", "--format", "json")) for home in view["homes"]
            ]

        log, table = place("m") / "log", bytes(range(256)) * 4000
        wait_until(lambda: log.exists() and log.read_text() and homes() == ["m"], "it has begun on m")
        (place("m") / "table").write_bytes(table)
        spread.run("node", "drain", "m", "--quiet")
        wait_until(lambda: homes() == ["w"], "the volume is on w")
        arrived = place("w")
        wait_until(lambda: (arrived / "log").read_text().count("started") == 2, "it has begun on w")
        assert (arrived / "log").read_text().split() == ["started", "stopped", "started"]
        assert (arrived / "table").read_bytes() == table
        old, new = (decode_marker(place(name).with_name(get_marker_name(DATA)).read_text()) for name in ("m", "w"))
        assert (old.marker.role, new.marker.role) == (DirectoryRole.SUPERSEDED, DirectoryRole.PRIMARY)
        assert old.marker.successor == new.token
        wait_until(lambda: [it for it in arrived.parent.iterdir() if it.is_dir()] == [arrived], "nothing else is left")
