"""Turns a bind mount into a volume with a real daemon and engine."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from swarm.testing.daemons import local_cluster, wait_until
from tests.integration.test_networks import IMAGE, MultiHostCluster
from tests.lab.engines import machines

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

PROGRAM = "trap 'echo stopped >>/data/log; exit' TERM; echo started >>/data/log; while :; do sleep 1 & wait; done"


def test_copy_has_the_last_write_and_replaces_an_earlier_import(
    image_builder: Callable[[Any], str], tmp_path: Path
) -> None:
    data, file = tmp_path / "data", tmp_path / "compose.yaml"
    data.mkdir()
    (data / "table").write_bytes(table := bytes(range(256)) * 4000)
    with machines(1, image_builder) as (machine,), local_cluster() as cluster:
        spread = MultiHostCluster(cluster, {"m": machine})
        spread.start("m", "up")

        def deploy(**more: object) -> tuple[int, str]:
            db = {"image": IMAGE, "command": ["sh", "-c", PROGRAM], "volumes": ["./data:/data"], "network_mode": "none"}
            file.write_text(json.dumps({"services": {"db": db}, **more}))
            done = cluster.attempt("stack", "deploy", "shop", "-f", str(file), "--resolve-image", "never", node="m")
            return done.returncode, done.stdout + done.stderr

        def locate(volume: str) -> Path:
            return Path(machine.docker("volume", "inspect", "--format", "{{.Mountpoint}}", volume).strip())

        assert deploy()[0] == 0
        with tarfile.open(tmp_path / "early.tar", "w") as archive:
            archive.add(data, ".")
        spread.run("volume", "import", "shop_data", str(tmp_path / "early.tar"))
        as_volume = {"x-paths": {"./data": "volume"}}

        machine.docker("run", "-d", "--name", "guest", "--network", "none", "-v", f"{data}:/d", IMAGE, "sleep", "300")
        code, text = deploy(**as_volume)
        assert code == 1 and "container guest writes to it" in text, text
        machine.docker("rm", "-f", "guest")

        code, text = deploy(**as_volume)
        assert code == 0 and "replaces the earlier data of volume shop_data" in text, text
        log = locate("shop_data") / "log"
        wait_until(lambda: log.read_text().split() == ["started", "stopped", "started"], "it runs on the newest data")
        assert (locate("shop_data") / "table").read_bytes() == table
        assert (data / "log").read_text().split() == ["started", "stopped"]
        (earlier,) = [name for name in machine.docker("volume", "ls", "-q").split() if ".lost-" in name]
        assert (locate(earlier) / "log").read_text().split() == ["started"]
