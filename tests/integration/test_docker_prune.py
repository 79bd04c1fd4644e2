"""Tests Docker's prune commands against the volumes of two real daemons, each with its own engine."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from swarm.testing.daemons import local_cluster, wait_until
from tests.integration.test_networks import IMAGE, MultiHostCluster
from tests.integration.test_volume_commands import Operator
from tests.lab.engines import machines

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

PROGRAM = "trap exit TERM; for d in data old labeled anonymous image; do echo x >>/$d/log; done; while :; do sleep 1 & wait; done"
MOUNTS = (
    "source=data,target=/data",
    "source=old,target=/old",
    "source=labeled,target=/labeled,volume-label=a=b",
    "target=/anonymous",
)


def test_prune_deletes_only_what_doctor_has_named(image_builder: Callable[[Any], str], tmp_path: Path) -> None:
    with machines(2, image_builder) as (one, other), local_cluster() as cluster:
        spread = MultiHostCluster(cluster, {"m": one, "w": other})
        operator = Operator(spread)
        spread.start("m", "up")
        one.docker("commit", "--change", "VOLUME /image", one.docker("create", IMAGE, "true").strip(), "db:1")
        one.docker("volume", "create", "old")
        mounts = [word for mount in MOUNTS for word in ("--mount", f"type=volume,{mount}")]
        spread.run(
            "svc", "create", "--name", "db", *mounts, "--image", "db:1", "--no-resolve-image", "--", "sh", "-c", PROGRAM
        )
        spread.start("w", "join", f"{one.address}:4242", token=spread.run("token", "worker", "-q").strip())
        operator.run(f"volume export data -o {tmp_path}/data.tar")
        operator.run(f"volume import data {tmp_path}/data.tar --yes")
        operator.run("volume update data --copies 1")
        wait_until(lambda: operator.find_directories("replica"), "a copy")
        assert "could delete" not in cluster.attempt("doctor", node="m").stdout

        operator.run("svc scale db=0")
        wait_until(lambda: "could delete old," in cluster.attempt("doctor", node="m").stdout, "the suggestion")
        for machine, count, exposed in ((one, 6, {"old"}), (other, 3, set())):
            before = set(machine.docker("volume", "ls", "-q").split())
            assert len(before) == count
            machine.docker("system", "prune", "--force", "--volumes")
            if int(machine.docker("version", "--format", "{{.Server.Version}}").split(".")[0]) >= 23:
                machine.docker("volume", "prune", "--force", "--all")
            assert before - set(machine.docker("volume", "ls", "-q").split()) == exposed

        operator.run("svc rm db")
        operator.run("volume rm data")
        one.docker("volume", "rm", "data")
